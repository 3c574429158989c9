//! A program that uses the whole public API of `kvorum-client` and `kvorum-proto` as first released.
//!
//! Compiling it is the test. If it stops compiling, so do our users' programs: fix the library, not these files.
//! Add the new items of each release.

#![allow(deprecated, reason = "former names must keep working")]
#![expect(dead_code, reason = "the functions only have to compile")]

macro_rules! implements {
    ($name:ty: $($bounds:tt)*) => {
        const _: fn() = {
            fn check<T: $($bounds)*>() {}
            check::<$name>
        };
    };
}

/// The pattern is exhaustive, because a new field would break struct literals.
macro_rules! has_fields {
    ($name:path { $($field:ident: $kind:ty),* }) => {
        const _: fn($name) = |$name { $($field),* }| { $(let _: $kind = $field;)* };
    };
}

mod client;
mod proto;
