//! A replacement for `#[tonic::async_trait]` that compiles faster, for services with many calls.
//!
//! That attribute gives each method lifetime bounds. Under such bounds the compiler caches no trait proofs, so it
//! proves again for each method that every type within the executor is `Send` and `Sync`. This macro boxes the futures
//! in inherent methods without bounds, and the trait's methods only call the inherent methods.

/// Implements a tonic service. Associated types must come first, and the methods must not refer to them.
macro_rules! tonic_service {
    (impl<E: Engine> $trait:ident for $service:ty {
        $(type $associated:ident = $type:ty;)*
        $($(#[$doc:meta])* async fn $call:ident(&$self:ident, $request:tt: $asked:ty $(,)?) -> $result:ty $body:block)*
    }) => {
        impl<E: Engine> $service {
            $(fn $call(&$self, $request: $asked) -> futures_util::future::BoxFuture<'_, $result> {
                Box::pin(async move $body)
            })*
        }

        impl<E: Engine> $trait for $service {
            $(type $associated = $type;)*
            $($(#[$doc])*
            fn $call<'s: 'f, 'f>(&'s self, request: $asked) -> futures_util::future::BoxFuture<'f, $result> {
                Self::$call(self, request)
            })*
        }
    };
}

pub(super) use tonic_service;
