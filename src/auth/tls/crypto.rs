//! The cryptography behind rustls: ring, and RustCrypto's curves for what ring lacks. That is
//! P-521, ECDSA with SHA-512, and EC private keys without their public point, which is how Java
//! stores them.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::signature::{self, Signer as _};
use p521::elliptic_curve::Generate;
use p521::pkcs8::EncodePrivateKey;
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms,
    ring,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, NamedGroup, PeerMisbehaved, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::sync::{Arc, LazyLock};

/// The key exchange groups that almost every client offers. A rustls server prefers P-384 and P-521
/// to them, which cost more than the rest of the handshake and an extra round trip. So a server
/// enables those two only for a client that offers neither of these.
pub(super) static FAST_GROUPS: [&dyn SupportedKxGroup; 2] =
    [ring::kx_group::X25519, ring::kx_group::SECP256R1];

/// Every supported algorithm.
pub(super) static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| {
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange; aws-lc-rs has, but takes minutes to build"
    )]
    let base = ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = base.signature_verification_algorithms;
    // TLS 1.3 uses the first algorithm of a scheme. In TLS 1.2 the scheme does not fix the curve,
    // and all of them are tried.
    let extend = |&(scheme, algorithms): &(SignatureScheme, &[Algorithm])| match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => {
            (scheme, &*[algorithms, &[P521_SHA256]].concat().leak())
        }
        SignatureScheme::ECDSA_NISTP384_SHA384 => {
            (scheme, &*[algorithms, &[P521_SHA384]].concat().leak())
        }
        _ => (scheme, &*algorithms.to_vec().leak()),
    };
    let sha512 = (SignatureScheme::ECDSA_NISTP521_SHA512, &WITH_SHA512[..]);
    let pss: Vec<_> = super::pss::algorithms()
        .iter()
        .map(|algorithm| algorithm as Algorithm)
        .collect();
    CryptoProvider {
        kx_groups: [&FAST_GROUPS[..], &[ring::kx_group::SECP384R1, &P521Group]].concat(),
        signature_verification_algorithms: WebPkiSupportedAlgorithms {
            all: [all, &WITH_SHA512, &[P521_SHA256, P521_SHA384], &pss]
                .concat()
                .leak(),
            mapping: mapping
                .iter()
                .map(extend)
                .chain([sha512])
                .collect::<Vec<_>>()
                .leak(),
        },
        ..base
    }
});

type Algorithm = &'static dyn SignatureVerificationAlgorithm;
type Verify = fn(key: &[u8], message: &[u8], signature: &[u8]) -> signature::Result<()>;

/// Verifies ECDSA signatures of one curve and hash.
#[derive(Debug)]
struct Ecdsa {
    key_id: AlgorithmIdentifier,
    signature_id: AlgorithmIdentifier,
    verify: Verify,
}

macro_rules! ecdsa {
    ($curve:ident, $hash:ident, $key_id:ident, $signature_id:ident) => {
        &Ecdsa {
            key_id: alg_id::$key_id,
            signature_id: alg_id::$signature_id,
            verify: |key, message, signature| {
                let signature = $curve::ecdsa::Signature::from_der(signature)?;
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                    .verify_prehash(&$hash::digest(message), &signature)
            },
        }
    };
}

static P521_SHA256: Algorithm = ecdsa!(p521, Sha256, ECDSA_P521, ECDSA_SHA256);
static P521_SHA384: Algorithm = ecdsa!(p521, Sha384, ECDSA_P521, ECDSA_SHA384);
static WITH_SHA512: [Algorithm; 3] = [
    ecdsa!(p521, Sha512, ECDSA_P521, ECDSA_SHA512),
    ecdsa!(p384, Sha512, ECDSA_P384, ECDSA_SHA512),
    ecdsa!(p256, Sha512, ECDSA_P256, ECDSA_SHA512),
];

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        (self.verify)(public_key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key_id
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature_id
    }
}

/// Loads an EC key that ring rejects. P-256 and P-384 keys gain their public point, so that ring
/// can sign with them.
pub(super) fn load_ec_key(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let der = key.secret_der();
    let completed = match (
        p256::SecretKey::from_der(der),
        p384::SecretKey::from_der(der),
    ) {
        (Ok(key), _) => key.to_pkcs8_der(),
        (_, Ok(key)) => key.to_pkcs8_der(),
        _ => {
            return Some(Arc::new(P521Key(
                p521::SecretKey::from_der(der).ok()?.into(),
            )));
        }
    };
    ring::sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(completed.ok()?.as_bytes().into())).ok()
}

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(
            &alg_id::ECDSA_P521,
            self.0.verifying_key().to_sec1_bytes(),
        ))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::DerSignature = self
            .0
            .try_sign(message)
            .map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// ECDH on P-521. In TLS 1.2, a client must offer this group to be sent a P-521 certificate.
#[derive(Debug)]
struct P521Group;

struct P521Exchange {
    secret: p521::ecdh::EphemeralSecret,
    public: Box<[u8]>,
}

impl SupportedKxGroup for P521Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let secret = p521::ecdh::EphemeralSecret::try_generate()
            .map_err(|_| Error::FailedToGetRandomBytes)?;
        Ok(Box::new(P521Exchange {
            public: secret.public_key().to_sec1_bytes(),
            secret,
        }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for P521Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        // TLS allows only uncompressed points, such as our own.
        let peer = p521::PublicKey::from_sec1_bytes(peer)
            .ok()
            .filter(|_| peer.len() == self.public.len());
        Ok(self
            .secret
            .diffie_hellman(&peer.ok_or(PeerMisbehaved::InvalidKeyShare)?)
            .raw_secret_bytes()[..]
            .into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

/// Returns the Java name of a cipher suite. rustls uses a different prefix for TLS 1.3 suites.
pub(super) fn java_name(suite: &rustls::SupportedCipherSuite) -> String {
    suite
        .suite()
        .as_str()
        .unwrap_or_default()
        .replace("TLS13_", "TLS_")
}
