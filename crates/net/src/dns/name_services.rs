//! Keeps a statically linked program from loading the machine's name service modules.
//!
//! glibc has the services `files` and `dns` built in. For any other service in `nsswitch.conf`, such as `mdns4` or
//! `resolve`, it loads a shared library and with it the machine's own glibc, which can crash a program that contains
//! another version. Official etcd is static too, and likewise uses only `/etc/hosts` and DNS.

#![allow(unsafe_code)]

/// In a program with a static glibc, limits host lookups to `/etc/hosts` and DNS. Otherwise it does nothing.
///
/// Call it first in `main`, before any lookup.
///
/// # Panics
/// If glibc cannot allocate the list of services.
pub fn use_built_in_name_services() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            /// Declared in `<nss.h>`.
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are NUL-terminated strings that live as long as the process.
        let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(status, 0, "glibc must accept its built-in name services");
    }
}
