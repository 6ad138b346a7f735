//! The random requests that the model executes.

use proptest::prelude::*;

/// A random client request. The numbers select among existing nodes, sessions and ACLs.
#[derive(Clone, Debug)]
pub(crate) enum ModelRequest {
    Create {
        parent: usize,
        name: u16,
        data: Option<Vec<u8>>,
        acl: usize,
        owner: usize,
    },
    Delete {
        node: usize,
    },
    DeleteTree {
        node: usize,
    },
    SetData {
        node: usize,
        data: Option<Vec<u8>>,
    },
    SetAcl {
        node: usize,
        acl: usize,
    },
    Multi(Vec<ModelRequest>),
    CreateSession,
    Attach {
        session: usize,
    },
    Close {
        session: usize,
    },
    Refused,
}

fn data() -> impl Strategy<Value = Option<Vec<u8>>> {
    let len = prop_oneof![3 => 0..100usize, 2 => 0..1100usize, 1 => 1000..6000usize];
    prop::option::weighted(
        0.9,
        (len, any::<u8>()).prop_map(|(len, byte)| vec![byte; len]),
    )
}

fn one_change() -> impl Strategy<Value = ModelRequest> {
    let any = 0..1000usize;
    prop_oneof![
        6 => (any.clone(), 0..40u16, data(), 0..8usize, any.clone())
            .prop_map(|(parent, name, data, acl, owner)| ModelRequest::Create { parent, name, data, acl, owner }),
        3 => any.clone().prop_map(|node| ModelRequest::Delete { node }),
        1 => any.clone().prop_map(|node| ModelRequest::DeleteTree { node }),
        3 => (any.clone(), data()).prop_map(|(node, data)| ModelRequest::SetData { node, data }),
        1 => (any, 0..8usize).prop_map(|(node, acl)| ModelRequest::SetAcl { node, acl }),
    ]
}

pub(crate) fn model_request() -> impl Strategy<Value = ModelRequest> {
    prop_oneof![
        12 => one_change(),
        2 => prop::collection::vec(one_change(), 0..6).prop_map(ModelRequest::Multi),
        1 => Just(ModelRequest::CreateSession),
        1 => (0..50usize).prop_map(|session| ModelRequest::Attach { session }),
        1 => (0..50usize).prop_map(|session| ModelRequest::Close { session }),
        1 => Just(ModelRequest::Refused),
    ]
}
