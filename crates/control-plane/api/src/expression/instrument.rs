//! Rewrites a checked syntax tree so that its values and calls pass through [`super::calls`].

use std::mem::take;

use cel::{
    IdedExpr,
    common::ast::{
        CallExpr, ComprehensionExpr, EntryExpr, Expr, ListExpr, LiteralValue, operators,
    },
};

use super::{
    calls::{CHARGE, FUNCTION, METHOD},
    check::{
        ACCUMULATOR, SumTypes, find_qualified_function, is_accumulator, is_operator,
        is_qualified_type,
    },
};

pub(super) fn rewrite(node: &mut IdedExpr, sum_types: &SumTypes) {
    let rewrite = |child: &mut IdedExpr| rewrite(child, sum_types);
    match &mut node.expr {
        name if is_qualified_type(name) => {}
        Expr::Ident(name) if name == ACCUMULATOR => return,
        // The crate recognizes the step of a macro by its shape, to append in place and to defer
        // errors. Only the parts that the user wrote are rewritten.
        Expr::Call(call) if call.args.iter().any(is_accumulator) => {
            for argument in &mut call.args {
                match &mut argument.expr {
                    Expr::List(list) => list.elements.iter_mut().for_each(rewrite),
                    _ => rewrite(argument),
                }
            }
            return;
        }
        Expr::Call(call) => {
            call.args.extend(sum_types.get(&node.id).copied().map(build_string));
            *node = rewrite_call(take(call), sum_types);
            return;
        }
        Expr::Comprehension(fold) => {
            for part in
                [&mut fold.iter_range, &mut fold.accu_init, &mut fold.loop_step, &mut fold.result]
            {
                rewrite(part);
            }
        }
        Expr::Select(select) => rewrite(&mut select.operand),
        Expr::List(list) => list.elements.iter_mut().for_each(rewrite),
        Expr::Map(map) => {
            for entry in &mut map.entries {
                if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                    rewrite(&mut entry.key);
                    rewrite(&mut entry.value);
                }
            }
        }
        Expr::Ident(_) | Expr::Literal(_) | Expr::Struct(_) | Expr::Unspecified => {}
    }
    *node = build_call(CHARGE, vec![take(node)]);
}

fn rewrite_call(mut call: CallExpr, sum_types: &SumTypes) -> IdedExpr {
    if let Some(name) = find_qualified_function(&call) {
        call.func_name = name;
        call.target = None;
    }
    let style = if call.target.is_some() { METHOD } else { FUNCTION };
    let mut arguments: Vec<_> =
        call.target.map(|target| *target).into_iter().chain(call.args).collect();
    arguments.iter_mut().for_each(|argument| rewrite(argument, sum_types));
    let name = call.func_name.as_str();
    match (name, &mut arguments[..]) {
        (operators::LOGICAL_AND | operators::LOGICAL_OR | operators::CONDITIONAL, _) => {
            build_call(name, arguments)
        }
        (operators::EQUALS | operators::NOT_EQUALS | operators::IN, _) => {
            build_dispatch(style, name, arguments)
        }
        ("or" | "orValue", [optional, fallback]) => {
            build_lazy_fallback(take(optional), take(fallback), name == "orValue")
        }
        _ if is_operator(name) => build_call(CHARGE, vec![build_call(name, arguments)]),
        _ => build_dispatch(style, name, arguments),
    }
}

/// Builds `optional.hasValue() ? optional : fallback`. The crate's `or` and `orValue` evaluate the
/// fallback, and fail with it, even if there is a value.
fn build_lazy_fallback(optional: IdedExpr, fallback: IdedExpr, unwraps: bool) -> IdedExpr {
    const VARIABLE: &str = "@optional";
    let read = || build_node(Expr::Ident(VARIABLE.into()));
    let call = |name| build_dispatch(METHOD, name, vec![read()]);
    let present = if unwraps { call("value") } else { build_call(CHARGE, vec![read()]) };
    // A comprehension over nothing binds a variable.
    build_node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: build_node(Expr::List(ListExpr::default())),
        accu_var: VARIABLE.into(),
        accu_init: optional,
        result: build_call(operators::CONDITIONAL, vec![call("hasValue"), present, fallback]),
        ..ComprehensionExpr::default()
    })))
}

fn build_string(text: &str) -> IdedExpr {
    build_node(Expr::Literal(LiteralValue::String(text.to_owned().into())))
}

fn build_dispatch(style: &str, name: &str, mut arguments: Vec<IdedExpr>) -> IdedExpr {
    arguments.push(build_string(name));
    build_call(style, arguments)
}

fn build_call(name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    build_node(Expr::Call(CallExpr { func_name: name.into(), target: None, args }))
}

fn build_node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}
