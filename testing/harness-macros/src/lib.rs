//! The `#[host_test]` and `#[extended_test]` attributes. Use them through `piecework-harness`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Expr, ItemFn, Token, parse_macro_input, parse_quote, punctuated::Punctuated};

/// Registers a function as a test. The arguments are variants of `piecework_harness::Requirement`.
///
/// An `async` function runs on a single-threaded tokio runtime, unless a `#[tokio::main]`
/// attribute below this one selects another. A function with a parameter is registered once for
/// each `piecework_harness::Variant` of its type.
#[proc_macro_attribute]
pub fn host_test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    register(arguments, item, false)
}

/// Like [`macro@host_test`], for a test that only `make test-all` runs.
#[proc_macro_attribute]
pub fn extended_test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    register(arguments, item, true)
}

fn register(arguments: TokenStream, item: TokenStream, is_extended: bool) -> TokenStream {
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
    let tier = if is_extended { "extended::" } else { "" };
    let path = format!("::{tier}{name}");
    let build = if function.sig.inputs.is_empty() {
        quote!(vec![::piecework_harness::build_trial(path, requirements, #name)])
    } else {
        quote!(::piecework_harness::build_variants(path, requirements, #name))
    };
    quote! {
        #function
        ::piecework_harness::inventory::submit! {
            ::piecework_harness::Registration(|| {
                // The first component of the path is the crate.
                let (_, path) = concat!(module_path!(), #path).split_once("::").unwrap_or_default();
                let requirements: &[::piecework_harness::Requirement] =
                    &[#(::piecework_harness::Requirement::#requirements),*];
                #build
            })
        }
    }
    .into()
}
