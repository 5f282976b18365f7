//! `#[async_methods]` on a trait and its implementations: each `async fn` returns a boxed future, so the trait can be a `dyn`.
//!
//! The crate `async-trait` does the same, but gives each reference its own lifetime and a bound. With bounds in scope, the
//! compiler caches no proof that a future is `Send` (rust-lang/rust#157595), which costs minutes in each build. Here all
//! elided lifetimes become one, which needs no bound. So an argument must be covariant in them.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{
    Block, FnArg, ImplItemFn, Item, Lifetime, Pat, ReturnType, Signature, TraitItemFn,
    parse_macro_input, parse_quote,
};

/// See the crate.
#[proc_macro_attribute]
pub fn async_methods(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    Methods.visit_item_mut(&mut item);
    quote!(#item).into()
}

struct Methods;

impl VisitMut for Methods {
    fn visit_trait_item_fn_mut(&mut self, method: &mut TraitItemFn) {
        if method.sig.asyncness.is_some() {
            method
                .attrs
                .push(parse_quote!(#[must_use = "futures do nothing unless they are awaited"]));
            box_future(&mut method.sig, method.default.as_mut());
        }
    }

    fn visit_impl_item_fn_mut(&mut self, method: &mut ImplItemFn) {
        if method.sig.asyncness.is_some() {
            box_future(&mut method.sig, Some(&mut method.block));
        }
    }
}

fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    signature.asyncness = None;
    signature.generics.params.insert(0, parse_quote!('future));
    ElidedLifetimes.visit_signature_mut(signature);
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output =
        parse_quote!(-> ::core::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);
    let Some(body) = body else { return };
    // As in an `async fn`, the future owns its arguments whole, even those that it does not use.
    let mut bindings = Vec::new();
    for (index, input) in signature.inputs.iter_mut().enumerate() {
        if let FnArg::Typed(argument) = input
            && !matches!(*argument.ty, syn::Type::Reference(_))
        {
            let name = format_ident!("argument{index}");
            bindings.push(match std::mem::replace(&mut *argument.pat, parse_quote!(#name)) {
                Pat::Wild(_) => quote!(let _unused = #name;),
                pattern => quote!(let #pattern = #name;),
            });
        }
    }
    let statements = &body.stmts;
    // An async block takes its type from its first `return`. Without that, results would not be coerced.
    body.stmts = parse_quote!(Box::pin(async move {
        if let Some(output) = None::<#output> {
            return output;
        }
        #(#bindings)*
        #(#statements)*
    }));
}

struct ElidedLifetimes;

impl VisitMut for ElidedLifetimes {
    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert(parse_quote!('future));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('future));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
        }
    }

    /// The lifetimes in `Fn(&T)` belong to each call.
    fn visit_parenthesized_generic_arguments_mut(
        &mut self,
        _: &mut syn::ParenthesizedGenericArguments,
    ) {
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elided_lifetimes_become_one_without_a_bound() {
        let mut signature =
            parse_quote!(async fn f(&self, a: Next<'_>, b: &'static str, c: &dyn Fn(&u8)) -> u8);
        box_future(&mut signature, None);
        let expected: Signature = parse_quote!(
            fn f<'future>(&'future self, a: Next<'future>, b: &'static str, c: &'future dyn Fn(&u8))
                -> ::core::pin::Pin<Box<dyn Future<Output = u8> + Send + 'future>>
        );
        assert_eq!(quote!(#signature).to_string(), quote!(#expected).to_string());
    }
}
