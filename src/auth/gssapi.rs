//! Bindings to the system's GSSAPI library, for Kerberos authentication in the server and the CLI.
//!
//! The library is loaded at run time, so it is needed only if Kerberos is used. Any call may block
//! on a file (the keytab, the replay cache) and must not be made from an event loop. Only the
//! Kerberos mechanism is accepted; `runtime::kerberos` drives the exchange.

use crate::kerberos::{GssMechanism, NO_PROTECTION};
use libloading::{Library, Symbol};
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::Arc;

/// MIT Kerberos. Heimdal's library has a different name and different functions.
const LIBRARY: &str = "libgssapi_krb5.so.2";
/// Maximum number of messages fetched for one status code.
const MESSAGES_MAX: usize = 8;

/// 1.2.840.113554.1.2.2
const KERBEROS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2];
/// 1.2.840.113554.1.2.2.1, a Kerberos principal name.
const PRINCIPAL: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2, 1];
/// 1.2.840.113554.1.2.1.4, a name like `zookeeper@zk1.example.com`.
const SERVICE: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 1, 4];
/// Flag by which a client requests mutual authentication.
const MUTUAL: u32 = 2;
const ACCEPT: c_int = 2;
/// The error bits of a major status.
const FAILED: u32 = 0xffff_0000;
const CONTINUE_NEEDED: u32 = 1;
/// Status code types: GSSAPI (major) and mechanism (minor).
const STATUSES: [c_int; 2] = [1, 2];

/// Opaque handle to a name, credential or context that the library owns.
type GssHandle = *mut c_void;

#[repr(C)]
struct GssBuffer {
    len: usize,
    bytes: *mut c_void,
}

#[repr(C)]
struct GssOid {
    len: u32,
    bytes: *const c_void,
}

#[repr(C)]
struct GssOidSet {
    count: usize,
    elements: *const GssOid,
}

#[repr(C)]
struct GssKeyValue {
    key: *const c_char,
    value: *const c_char,
}

#[repr(C)]
struct GssCredentialStore {
    count: u32,
    elements: *const GssKeyValue,
}

impl GssBuffer {
    const NONE: GssBuffer = GssBuffer {
        len: 0,
        bytes: null_mut(),
    };

    /// Wraps `bytes` for a call that only reads them.
    fn of(bytes: &[u8]) -> GssBuffer {
        GssBuffer {
            len: bytes.len(),
            bytes: bytes.as_ptr().cast_mut().cast(),
        }
    }
}

impl GssOid {
    /// Wraps `bytes` for a call that only reads them.
    fn of(bytes: &'static [u8]) -> GssOid {
        GssOid {
            len: bytes.len() as u32,
            bytes: bytes.as_ptr().cast(),
        }
    }
}

type GssMinorStatus<'a> = &'a mut u32;
type GssReleaseFn = unsafe extern "C" fn(GssMinorStatus, *mut GssHandle) -> u32;
type AcquireFrom = unsafe extern "C" fn(
    GssMinorStatus,
    GssHandle,
    u32,
    *const GssOidSet,
    c_int,
    *const GssCredentialStore,
    *mut GssHandle,
    *mut GssHandle,
    *mut u32,
) -> u32;
type AcceptContext = unsafe extern "C" fn(
    GssMinorStatus,
    *mut GssHandle,
    GssHandle,
    *const GssBuffer,
    *const c_void,
    *mut GssHandle,
    *mut GssHandle,
    *mut GssBuffer,
    *mut u32,
    *mut u32,
    *mut GssHandle,
) -> u32;

type InitContext = unsafe extern "C" fn(
    GssMinorStatus,
    GssHandle,
    *mut GssHandle,
    GssHandle,
    *const GssOid,
    u32,
    u32,
    *const c_void,
    *const GssBuffer,
    *mut GssHandle,
    *mut GssBuffer,
    *mut u32,
    *mut u32,
) -> u32;

/// The library's functions. They stay valid because the library is never unloaded.
struct GssFunctions {
    import_name: unsafe extern "C" fn(
        GssMinorStatus,
        *const GssBuffer,
        *const GssOid,
        *mut GssHandle,
    ) -> u32,
    canonicalize_name:
        unsafe extern "C" fn(GssMinorStatus, GssHandle, *const GssOid, *mut GssHandle) -> u32,
    display_name:
        unsafe extern "C" fn(GssMinorStatus, GssHandle, *mut GssBuffer, *mut GssHandle) -> u32,
    display_status: unsafe extern "C" fn(
        GssMinorStatus,
        u32,
        c_int,
        *const GssOid,
        *mut u32,
        *mut GssBuffer,
    ) -> u32,
    acquire_cred_from: AcquireFrom,
    accept_sec_context: AcceptContext,
    init_sec_context: InitContext,
    wrap: unsafe extern "C" fn(
        GssMinorStatus,
        GssHandle,
        c_int,
        u32,
        *const GssBuffer,
        *mut c_int,
        *mut GssBuffer,
    ) -> u32,
    unwrap: unsafe extern "C" fn(
        GssMinorStatus,
        GssHandle,
        *mut GssBuffer,
        *mut GssBuffer,
        *mut c_int,
        *mut u32,
    ) -> u32,
    release_buffer: unsafe extern "C" fn(GssMinorStatus, *mut GssBuffer) -> u32,
    release_name: GssReleaseFn,
    release_cred: GssReleaseFn,
    delete_sec_context: unsafe extern "C" fn(GssMinorStatus, *mut GssHandle, *mut GssBuffer) -> u32,
}

impl GssFunctions {
    fn load() -> Result<GssFunctions, String> {
        let missing = |error: libloading::Error| {
            format!("cannot load {LIBRARY} ({error}): install it (Debian package libgssapi-krb5-2)")
        };
        // SAFETY: this is the system's library, whose initialisers are safe to run.
        let library = Box::leak(Box::new(unsafe { Library::new(LIBRARY) }.map_err(missing)?));
        macro_rules! function {
            ($name:literal) => {{
                // SAFETY: the types are those of RFC 2744 and of the library's header.
                let found: Symbol<'static, _> = unsafe { library.get($name) }.map_err(missing)?;
                *found
            }};
        }
        Ok(GssFunctions {
            import_name: function!(b"gss_import_name"),
            canonicalize_name: function!(b"gss_canonicalize_name"),
            display_name: function!(b"gss_display_name"),
            display_status: function!(b"gss_display_status"),
            acquire_cred_from: function!(b"gss_acquire_cred_from"),
            accept_sec_context: function!(b"gss_accept_sec_context"),
            init_sec_context: function!(b"gss_init_sec_context"),
            wrap: function!(b"gss_wrap"),
            unwrap: function!(b"gss_unwrap"),
            release_buffer: function!(b"gss_release_buffer"),
            release_name: function!(b"gss_release_name"),
            release_cred: function!(b"gss_release_cred"),
            delete_sec_context: function!(b"gss_delete_sec_context"),
        })
    }

    /// Converts a failure status to its error text.
    fn check(&self, status: u32, minor: u32) -> Result<(), String> {
        if status & FAILED == 0 {
            return Ok(());
        }
        let mut messages = Vec::new();
        for (code, kind) in [status, minor].into_iter().zip(STATUSES) {
            let mut more = 0;
            let mut ignored = 0;
            for _ in 0..MESSAGES_MAX {
                let mut text = GssBuffer::NONE;
                // SAFETY: every pointer refers to a live local value.
                let shown = unsafe {
                    (self.display_status)(
                        &mut ignored,
                        code,
                        kind,
                        &GssOid::of(KERBEROS),
                        &raw mut more,
                        &raw mut text,
                    )
                };
                let message = String::from_utf8_lossy(&self.take(text)).into_owned();
                if shown & FAILED == 0 && !message.is_empty() {
                    messages.push(message);
                }
                if more == 0 {
                    break;
                }
            }
        }
        Err(messages.join(": "))
    }

    /// Copies and releases a buffer that the library has filled.
    fn take(&self, mut buffer: GssBuffer) -> Vec<u8> {
        let mut found = Vec::new();
        if !buffer.bytes.is_null() {
            // SAFETY: the library wrote `len` bytes there, which stay valid until the buffer is
            // released.
            found.extend_from_slice(unsafe {
                std::slice::from_raw_parts(buffer.bytes.cast::<u8>(), buffer.len)
            });
        }
        let mut minor = 0;
        // SAFETY: it was filled by the library, or is empty.
        unsafe { (self.release_buffer)(&mut minor, &raw mut buffer) };
        found
    }
}

/// An owned GSSAPI name.
struct GssName<'a> {
    functions: &'a GssFunctions,
    handle: GssHandle,
}

impl GssName<'_> {
    fn import<'a>(
        functions: &'a GssFunctions,
        text: &str,
        kind: &'static [u8],
    ) -> Result<GssName<'a>, String> {
        let mut name = GssName {
            functions,
            handle: null_mut(),
        };
        let mut minor = 0;
        // SAFETY: every pointer refers to a live local value.
        let status = unsafe {
            (functions.import_name)(
                &mut minor,
                &GssBuffer::of(text.as_bytes()),
                &GssOid::of(kind),
                &raw mut name.handle,
            )
        };
        functions.check(status, minor).map(|()| name)
    }

    /// Returns the canonical name, which includes the realm.
    fn canonical(&self) -> Result<GssName<'_>, String> {
        let mut name = GssName {
            functions: self.functions,
            handle: null_mut(),
        };
        let mut minor = 0;
        // SAFETY: as above, and the handle comes from the library.
        let status = unsafe {
            (self.functions.canonicalize_name)(
                &mut minor,
                self.handle,
                &GssOid::of(KERBEROS),
                &raw mut name.handle,
            )
        };
        self.functions.check(status, minor).map(|()| name)
    }

    fn text(&self) -> Result<String, String> {
        let mut minor = 0;
        let mut text = GssBuffer::NONE;
        // SAFETY: as above.
        let status = unsafe {
            (self.functions.display_name)(&mut minor, self.handle, &raw mut text, null_mut())
        };
        let text = self.functions.take(text);
        self.functions.check(status, minor)?;
        String::from_utf8(text).map_err(|_| "the principal name is not valid UTF-8".into())
    }
}

impl Drop for GssName<'_> {
    fn drop(&mut self) {
        if !self.handle.is_null() {
            // SAFETY: the handle comes from the library and is not used again.
            unsafe { (self.functions.release_name)(&mut 0, &raw mut self.handle) };
        }
    }
}

/// The server's Kerberos credential.
pub struct GssCredential {
    functions: Arc<GssFunctions>,
    credential: GssHandle,
    /// Default realm of the machine's Kerberos configuration.
    pub default_realm: String,
}

// SAFETY: the library may be called from any thread, and the credential is never modified.
unsafe impl Send for GssCredential {}
// SAFETY: as above.
unsafe impl Sync for GssCredential {}

impl GssCredential {
    /// Acquires the credential of `principal` from the keytab, or of all its principals if `None`.
    /// The library keeps its replay cache in the file `replay_cache`, or else in its default place.
    pub fn open(
        keytab: &Path,
        principal: Option<&str>,
        replay_cache: Option<&str>,
    ) -> Result<GssCredential, String> {
        let functions = Arc::new(GssFunctions::load()?);
        let realm = GssName::import(&functions, "anybody", PRINCIPAL)
            .and_then(|name| name.canonical()?.text());
        let realm = realm.map_err(|error| {
            format!(
                "Kerberos is not configured on this machine (KRB5_CONFIG, or /etc/krb5.conf): \
                 {error}"
            )
        })?;
        let default_realm = realm
            .split_once('@')
            .map_or(String::new(), |(_, realm)| realm.into());
        let name = principal
            .map(|principal| GssName::import(&functions, principal, PRINCIPAL))
            .transpose()?;
        let file = CString::new(keytab.as_os_str().as_bytes())
            .map_err(|_| "the keytab path contains a NUL byte")?;
        let replay_cache = replay_cache
            .map(|path| CString::new(format!("file2:{path}")))
            .transpose()
            .map_err(|_| "the replay cache's path contains a NUL byte")?;
        let entry = |key: &CStr, value: &CString| GssKeyValue {
            key: key.as_ptr(),
            value: value.as_ptr(),
        };
        let mut entries = vec![entry(c"keytab", &file)];
        entries.extend(replay_cache.as_ref().map(|name| entry(c"rcache", name)));
        let store = GssCredentialStore {
            count: entries.len() as u32,
            elements: entries.as_ptr(),
        };
        let kerberos = GssOid::of(KERBEROS);
        let mechanisms = GssOidSet {
            count: 1,
            elements: &raw const kerberos,
        };
        let mut minor = 0;
        let mut credential = null_mut();
        let wanted = name.as_ref().map_or(null_mut(), |name| name.handle);
        // SAFETY: every pointer refers to a live value, or is null where the argument is optional.
        let status = unsafe {
            let mechanisms = &raw const mechanisms;
            let store = &raw const store;
            (functions.acquire_cred_from)(
                &mut minor,
                wanted,
                0,
                mechanisms,
                ACCEPT,
                store,
                &raw mut credential,
                null_mut(),
                null_mut(),
            )
        };
        functions.check(status, minor)?;
        drop(name);
        Ok(GssCredential {
            functions,
            credential,
            default_realm,
        })
    }
}

impl Drop for GssCredential {
    fn drop(&mut self) {
        // SAFETY: the handle comes from the library and is not used again.
        unsafe { (self.functions.release_cred)(&mut 0, &raw mut self.credential) };
    }
}

/// The security context of one exchange.
struct GssContext {
    functions: Arc<GssFunctions>,
    handle: GssHandle,
}

// SAFETY: the library may be called from any thread, provided that one thread at a time uses a
// context. Ownership ensures that.
unsafe impl Send for GssContext {}

impl GssContext {
    fn new(functions: Arc<GssFunctions>) -> GssContext {
        GssContext {
            functions,
            handle: null_mut(),
        }
    }

    /// Signs a message. The context must be established.
    fn wrap(&mut self, text: &[u8]) -> Result<Vec<u8>, String> {
        let mut minor = 0;
        let mut token = GssBuffer::NONE;
        // SAFETY: every pointer refers to a live value; the library rejects a context that is not
        // established.
        let status = unsafe {
            (self.functions.wrap)(
                &mut minor,
                self.handle,
                0,
                0,
                &GssBuffer::of(text),
                null_mut(),
                &raw mut token,
            )
        };
        let token = self.functions.take(token);
        self.functions.check(status, minor).map(|()| token)
    }

    fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
        let mut minor = 0;
        let mut text = GssBuffer::NONE;
        // MIT Kerberos rotates the token in place.
        let mut copy = token.to_vec();
        let mut token = GssBuffer {
            len: copy.len(),
            bytes: copy.as_mut_ptr().cast(),
        };
        // SAFETY: as above, and the token may be written.
        let status = unsafe {
            (self.functions.unwrap)(
                &mut minor,
                self.handle,
                &raw mut token,
                &raw mut text,
                null_mut(),
                null_mut(),
            )
        };
        let text = self.functions.take(text);
        self.functions.check(status, minor).map(|()| text)
    }
}

impl Drop for GssContext {
    fn drop(&mut self) {
        if !self.handle.is_null() {
            // SAFETY: the handle comes from the library and is not used again.
            unsafe {
                (self.functions.delete_sec_context)(&mut 0, &raw mut self.handle, null_mut())
            };
        }
    }
}

/// The server's end of an exchange.
pub struct GssAcceptor {
    keys: Arc<GssCredential>,
    context: GssContext,
}

impl GssAcceptor {
    pub fn new(keys: Arc<GssCredential>) -> GssAcceptor {
        GssAcceptor {
            context: GssContext::new(keys.functions.clone()),
            keys,
        }
    }
}

impl GssMechanism for GssAcceptor {
    fn accept(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let functions = &self.keys.functions;
        let mut client = GssName {
            functions,
            handle: null_mut(),
        };
        let mut minor = 0;
        let mut answer = GssBuffer::NONE;
        // SAFETY: every pointer refers to a live value, or is null where the argument is optional.
        let status = unsafe {
            let context = &raw mut self.context.handle;
            let client = &raw mut client.handle;
            let token = GssBuffer::of(token);
            let unwanted = null_mut();
            let accept = functions.accept_sec_context;
            accept(
                &mut minor,
                context,
                self.keys.credential,
                &token,
                null(),
                client,
                unwanted,
                &raw mut answer,
                null_mut(),
                null_mut(),
                unwanted,
            )
        };
        let answer = functions.take(answer);
        functions.check(status, minor)?;
        let is_over = status & CONTINUE_NEEDED == 0;
        Ok((answer, if is_over { Some(client.text()?) } else { None }))
    }

    fn wrap(&mut self, text: &[u8]) -> Result<Vec<u8>, String> {
        self.context.wrap(text)
    }

    fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
        self.context.unwrap(token)
    }
}

/// The client's end of an exchange. It needs a ticket, for example from `kinit`, and requires
/// mutual authentication.
pub struct GssInitiator {
    service: String,
    context: GssContext,
}

impl GssInitiator {
    pub fn new(host: &str) -> Result<GssInitiator, String> {
        Ok(GssInitiator {
            service: format!("zookeeper@{host}"),
            context: GssContext::new(Arc::new(GssFunctions::load()?)),
        })
    }

    /// Processes the server's last token, which is empty on the first call. Returns the token for
    /// the server, which may be empty, and whether the context is established.
    pub fn step(&mut self, token: &[u8]) -> Result<(Vec<u8>, bool), String> {
        let functions = self.context.functions.clone();
        let service = GssName::import(&functions, &self.service, SERVICE)?;
        let mut minor = 0;
        let mut answer = GssBuffer::NONE;
        // SAFETY: every pointer refers to a live value, or is null to select a default or omit an
        // output.
        let status = unsafe {
            let context = &raw mut self.context.handle;
            let kerberos = GssOid::of(KERBEROS);
            let token = GssBuffer::of(token);
            let unwanted = null_mut();
            let init = functions.init_sec_context;
            let flags = MUTUAL;
            let answer = &raw mut answer;
            init(
                &mut minor,
                null_mut(),
                context,
                service.handle,
                &kerberos,
                flags,
                0,
                null(),
                &token,
                unwanted,
                answer,
                null_mut(),
                null_mut(),
            )
        };
        let answer = functions.take(answer);
        functions.check(status, minor)?;
        Ok((answer, status & CONTINUE_NEEDED == 0))
    }

    /// Selects "no security layer" from the server's offer, and fails if that is not offered. Use
    /// TLS to protect messages.
    pub fn choose(&mut self, offer: &[u8]) -> Result<Vec<u8>, String> {
        match self.context.unwrap(offer)?.first() {
            Some(offered) if offered & NO_PROTECTION != 0 => {
                self.context.wrap(&[NO_PROTECTION, 0, 0, 0])
            }
            _ => Err(
                "the server requires SASL message signing or encryption, which is not supported"
                    .into(),
            ),
        }
    }
}
