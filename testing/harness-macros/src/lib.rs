//! The `#[host_test]` and `#[smoke_test]` attributes. Use them through `piecework-harness`.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Expr, Ident, ItemFn, Token, parse_macro_input, parse_quote, punctuated::Punctuated};

/// Registers a function as a test. The arguments are variants of `piecework_harness::Requirement`.
///
/// An `async` function runs on a single-threaded tokio runtime, unless a `#[tokio::main]`
/// attribute below this one selects another. A function with a parameter is registered once for
/// each `piecework_harness::Variant` of its type.
#[proc_macro_attribute]
pub fn host_test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    register(arguments, item, parse_quote!(Full))
}

/// Like [`macro@host_test`], for an end-to-end test that `make test` runs too.
#[proc_macro_attribute]
pub fn smoke_test(arguments: TokenStream, item: TokenStream) -> TokenStream {
    register(arguments, item, parse_quote!(Smoke))
}

fn register(arguments: TokenStream, item: TokenStream, tier: Ident) -> TokenStream {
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
    let test = name.to_string();
    let build = if function.sig.inputs.is_empty() {
        quote!(vec![harness::build_trial(tier.format_name(module, #test), requirements, #name)])
    } else {
        quote!({
            let row = harness::Tier::Full.format_name(module, #test);
            harness::build_variants(&row, tier, requirements, #name)
        })
    };
    quote! {
        #function
        ::piecework_harness::inventory::submit! {
            ::piecework_harness::Registration(|| {
                use ::piecework_harness as harness;
                // The first component of the path is the crate.
                let (_, module) = module_path!().split_once("::").unwrap_or_default();
                let tier = harness::Tier::#tier;
                let requirements: &[harness::Requirement] =
                    &[#(harness::Requirement::#requirements),*];
                #build
            })
        }
    }
    .into()
}
