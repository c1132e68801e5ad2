//! Types and signatures as text. The text omits what a caller cannot notice: the names of arguments and of lifetimes.

use rustdoc_types::{
    AssocItemConstraintKind, Function, GenericArg, GenericArgs, GenericBound, GenericParamDefKind, Generics, Path,
    Term, TraitBoundModifier, Type, WherePredicate,
};

use crate::crates::{Crates, Key};

/// Printer for the types in one crate.
#[derive(Clone, Copy)]
pub(crate) struct Syntax<'a> {
    pub(crate) crates: &'a Crates,
    pub(crate) library: usize,
    /// Text for `Self`.
    pub(crate) owner: &'a str,
}

/// Joins items with commas.
pub(crate) fn list(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().collect::<Vec<_>>().join(", ")
}

/// Returns `<A, B>`, or nothing without items.
fn angled(items: impl IntoIterator<Item = String>) -> String {
    let items = list(items);
    if items.is_empty() { items } else { format!("<{items}>") }
}

impl Syntax<'_> {
    pub(crate) fn function(self, path: &str, function: &Function) -> String {
        let keyword = if function.header.is_async { "async " } else { "" };
        let safety = if function.header.is_unsafe { "unsafe " } else { "" };
        let inputs = function.sig.inputs.iter().map(|(name, input)| match name.as_str() {
            "self" => Self { owner: "self", ..self }.of(input),
            _ => self.of(input),
        });
        let output = self.output(function.sig.output.as_ref());

        format!("{keyword}{safety}fn {path}{}({}){output}", self.generics(&function.generics), list(inputs))
    }

    /// Returns the parameters and the `where` clause as one list.
    pub(crate) fn generics(self, generics: &Generics) -> String {
        let parameters = generics.params.iter().filter_map(|parameter| match &parameter.kind {
            GenericParamDefKind::Type { is_synthetic: true, .. } => None,
            GenericParamDefKind::Type { bounds, .. } if !bounds.is_empty() => {
                Some(format!("{}: {}", parameter.name, self.bounds(bounds)))
            }
            GenericParamDefKind::Lifetime { .. } => Some("'_".to_owned()),
            _ => Some(parameter.name.clone()),
        });
        let predicates = generics.where_predicates.iter().filter_map(|predicate| match predicate {
            WherePredicate::BoundPredicate { type_, bounds, .. } => {
                Some(format!("{}: {}", self.of(type_), self.bounds(bounds)))
            }
            _ => None,
        });

        angled(parameters.chain(predicates))
    }

    pub(crate) fn of(self, type_: &Type) -> String {
        match type_ {
            Type::ResolvedPath(path) => self.path(path),
            Type::Generic(name) if name == "Self" => self.owner.to_owned(),
            Type::Generic(name) | Type::Primitive(name) => name.clone(),
            Type::Tuple(parts) => format!("({})", list(parts.iter().map(|part| self.of(part)))),
            Type::Slice(item) => format!("[{}]", self.of(item)),
            Type::Array { type_, len } => format!("[{}; {len}]", self.of(type_)),
            Type::ImplTrait(bounds) => format!("impl {}", self.bounds(bounds)),
            Type::DynTrait(object) => format!("dyn {}", list(object.traits.iter().map(|part| self.path(&part.trait_)))),
            Type::QualifiedPath { name, self_type, .. } => format!("{}::{name}", self.of(self_type)),
            Type::BorrowedRef { lifetime, is_mutable, type_ } => {
                let lifetime = if lifetime.as_deref() == Some("'static") { "'static " } else { "" };
                format!("&{lifetime}{}{}", if *is_mutable { "mut " } else { "" }, self.of(type_))
            }
            Type::RawPointer { is_mutable, type_ } => {
                format!("*{} {}", if *is_mutable { "mut" } else { "const" }, self.of(type_))
            }
            Type::FunctionPointer(pointer) => {
                let inputs = list(pointer.sig.inputs.iter().map(|(_, input)| self.of(input)));
                format!("fn({inputs}){}", self.output(pointer.sig.output.as_ref()))
            }
            Type::Infer | Type::Pat { .. } => "_".to_owned(),
        }
    }

    pub(crate) fn path(self, path: &Path) -> String {
        let name = self.crates.name(Key { library: self.library, id: path.id });
        name + &path.args.as_deref().map(|arguments| self.arguments(arguments)).unwrap_or_default()
    }

    pub(crate) fn bounds(self, bounds: &[GenericBound]) -> String {
        let bounds = bounds.iter().filter_map(|bound| match bound {
            GenericBound::TraitBound { trait_, modifier: TraitBoundModifier::Maybe, .. } => {
                Some(format!("?{}", self.path(trait_)))
            }
            GenericBound::TraitBound { trait_, .. } => Some(self.path(trait_)),
            GenericBound::Outlives(lifetime) => (lifetime == "'static").then(|| lifetime.clone()),
            GenericBound::Use(_) => None,
        });
        bounds.collect::<Vec<_>>().join(" + ")
    }

    fn arguments(self, arguments: &GenericArgs) -> String {
        match arguments {
            GenericArgs::AngleBracketed { args, constraints } => {
                let plain = args.iter().filter_map(|argument| match argument {
                    GenericArg::Type(type_) => Some(self.of(type_)),
                    GenericArg::Const(constant) => Some(constant.expr.clone()),
                    GenericArg::Lifetime(_) | GenericArg::Infer => None,
                });
                let named = constraints.iter().map(|constraint| match &constraint.binding {
                    AssocItemConstraintKind::Equality(Term::Type(type_)) => {
                        format!("{} = {}", constraint.name, self.of(type_))
                    }
                    AssocItemConstraintKind::Equality(Term::Constant(value)) => {
                        format!("{} = {}", constraint.name, value.expr)
                    }
                    AssocItemConstraintKind::Constraint(bounds) => {
                        format!("{}: {}", constraint.name, self.bounds(bounds))
                    }
                });
                angled(plain.chain(named))
            }
            GenericArgs::Parenthesized { inputs, output } => {
                format!("({}){}", list(inputs.iter().map(|input| self.of(input))), self.output(output.as_ref()))
            }
            GenericArgs::ReturnTypeNotation => "(..)".to_owned(),
        }
    }

    fn output(self, output: Option<&Type>) -> String {
        output.map(|output| format!(" -> {}", self.of(output))).unwrap_or_default()
    }
}
