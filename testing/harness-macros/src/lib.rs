//! The `#[host_test]` attribute. Use it through `piecework-harness`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Expr, ItemFn, Token, parse_macro_input, parse_quote, punctuated::Punctuated};

/// Registers a function as a test. The arguments are variants of `piecework_harness::Requirement`.
///
/// An `async` function runs on a single-threaded tokio runtime, unless a `#[tokio::main]`
/// attribute below this one selects another.
#[proc_macro_attribute]
pub fn host_test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let requirements =
        parse_macro_input!(arguments with Punctuated::<Expr, Token![,]>::parse_terminated)
            .into_iter();
    let mut function = parse_macro_input!(item as ItemFn);
    let selects_runtime = function
        .attrs
        .iter()
        .any(|attribute| attribute.path().segments.iter().any(|segment| segment.ident == "tokio"));
    if function.sig.asyncness.is_some() && !selects_runtime {
        function.attrs.push(parse_quote!(#[tokio::main(flavor = "current_thread")]));
    }
    let name = &function.sig.ident;
    quote! {
        #function
        ::piecework_harness::inventory::submit! {
            ::piecework_harness::Registration {
                path: concat!(module_path!(), "::", stringify!(#name)),
                requirements: &[#(::piecework_harness::Requirement::#requirements),*],
                body: #name,
            }
        }
    }
    .into()
}
