//! A small library with which `.ci/api` tests itself. Each `cfg` is one change after its release.

#[cfg_attr(not(removed_impl), derive(Clone))]
pub enum Role {
    Leader,
    #[cfg(not(removed_variant))]
    Follower,
    #[cfg(added_variant)]
    Observer,
}

pub struct Server {
    pub id: u16,
    #[doc(hidden)]
    pub boot: u32,
    #[cfg(added_field)]
    pub port: u16,
    #[cfg(added_private_field)]
    port: u16,
}

impl Server {
    #[cfg(not(changed_signature))]
    pub fn start(&self, _port: u16) {}

    #[cfg(changed_signature)]
    pub fn start(&self, _port: u32) {}

    #[cfg(not(removed_hidden_items))]
    #[doc(hidden)]
    pub fn flip_bit(&self) {}
}

#[cfg(not(removed_hidden_items))]
#[doc(hidden)]
#[derive(Clone)]
pub struct Internal {
    pub count: u32,
}

#[cfg(added_function)]
pub fn stop() {}
