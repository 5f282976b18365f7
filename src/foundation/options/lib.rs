//! `#[options]` on a struct of options: what each is when nobody sets it, said once, on the field.
//!
//! A field without more has the default of its type, and is left out where options are shown or stored while it has that. Others say
//! what differs:
//! - `#[default(EXPRESSION)]`: nobody's value is that, and it is always shown;
//! - `#[shown]`: the default of its type, which is shown as well.
//!
//! A field with `skip` or `skip_serializing_if` of its own is shown as that says. `Default` is made where one field has
//! `#[default(…)]`; otherwise derive it.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Attribute, Expr, Field, Fields, ItemStruct, parse_macro_input, parse_quote};

/// See the crate.
#[proc_macro_attribute]
pub fn options(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as ItemStruct);
    expand(&mut item).unwrap_or_else(syn::Error::into_compile_error).into()
}

fn expand(item: &mut ItemStruct) -> syn::Result<proc_macro2::TokenStream> {
    let is_serialized = item.attrs.iter().any(derives_serialize);
    let Fields::Named(fields) = &mut item.fields else {
        return Err(syn::Error::new_spanned(item, "options have names"));
    };
    let mut defaults = Vec::new();
    let mut has_own = false;
    for field in &mut fields.named {
        let own = taken(field, "default").map(|attribute| attribute.parse_args::<Expr>());
        let own = own.transpose()?;
        let is_shown = taken(field, "shown").is_some() || own.is_some();
        if is_serialized && !is_shown && !field.attrs.iter().any(skips) {
            let skip = "pontoon_config::value::is_default";
            field.attrs.push(parse_quote!(#[serde(skip_serializing_if = #skip)]));
        }
        has_own |= own.is_some();
        let name = &field.ident;
        let value = own.unwrap_or_else(|| parse_quote!(::core::default::Default::default()));
        defaults.push(quote!(#name: #value));
    }
    let default = has_own.then(|| {
        let name = &item.ident;
        quote! {
            impl ::core::default::Default for #name {
                fn default() -> Self {
                    Self { #(#defaults),* }
                }
            }
        }
    });
    Ok(quote!(#item #default))
}

/// Options that are only decoded leave nothing out, so their schema needs no `PartialEq` of their fields.
fn derives_serialize(attribute: &Attribute) -> bool {
    attribute.path().is_ident("derive") && quote!(#attribute).to_string().contains("Serialize")
}

/// Takes an attribute of ours off a field.
fn taken(field: &mut Field, name: &str) -> Option<Attribute> {
    let at = field.attrs.iter().position(|attribute| attribute.path().is_ident(name))?;
    Some(field.attrs.remove(at))
}

/// Whether an attribute says by itself when the field is left out.
fn skips(attribute: &Attribute) -> bool {
    let mut found = false;
    if attribute.path().is_ident("serde") {
        // What else stands there is serde's to judge.
        let _other = attribute.parse_nested_meta(|meta| {
            found |= meta.path.is_ident("skip") || meta.path.is_ident("skip_serializing_if");
            if meta.input.peek(syn::Token![=]) {
                meta.value()?.parse::<Expr>()?;
            }
            Ok(())
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(item: &str) -> String {
        let mut item = syn::parse_str(item).unwrap();
        expand(&mut item).map_or_else(|error| error.to_string(), |tokens| tokens.to_string())
    }

    #[test]
    fn a_field_is_left_out_unless_it_says_otherwise() {
        let made = expanded(
            "#[derive(Serialize)] struct One { a: u8, #[default(1)] b: u8, #[shown] c: u8, #[serde(skip)] d: u8, \
             #[serde(rename = \"x\", skip_serializing_if = \"f\")] #[default(2)] e: u8 }",
        );
        assert_eq!(made.matches("is_default").count(), 1, "{made}");
        assert!(!made.contains("shown") && !made.contains("# [default"), "{made}");
        assert!(made.contains("b : 1") && made.contains("e : 2"), "{made}");
    }

    #[test]
    fn without_a_default_of_its_own_it_is_derived() {
        assert!(!expanded("struct One { a: u8 }").contains("impl"));
        assert_eq!(expanded("struct One(u8);"), "options have names");
    }
}
