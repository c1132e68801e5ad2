//! Facts on which a caller can rely. A compatible change only adds facts.
//!
//! | fact | a caller can |
//! |---|---|
//! | `struct a::B`, `path a::C is a::B` | name the type |
//! | `fn a::B::f(&self, u8) -> u8`, `const a::D: u8` | call the function, and use the constant |
//! | `field a::B.x: u8`, `unit a::E::V` | use the field or the variant |
//! | `impl a::B: Clone` | use the trait |
//! | `all a::B { x, y }` | write a literal, match without `_`, or implement the trait |

use std::collections::BTreeSet;

use rustdoc_types::{Attribute, Id, Impl, Item, ItemEnum, StructKind, Trait, VariantKind};

use crate::crates::{Crates, Key};
use crate::record::Facts;
use crate::syntax::{Syntax, list};

/// Implementations that the compiler adds, and on which callers hardly rely.
const IGNORED_TRAITS: [&str; 7] =
    ["Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "Unpin", "UnsafeUnpin", "UnwindSafe"];

/// Returns the names that the facts give to types and traits.
pub(crate) fn type_names(facts: &Facts) -> BTreeSet<String> {
    let declarations = facts.iter().filter_map(|fact| fact.split_once(' '));
    let types = declarations.filter(|(keyword, _)| ["struct", "enum", "trait", "type", "foreign"].contains(keyword));
    types.filter_map(|(_, rest)| rest.split([' ', '<']).next()).map(str::to_owned).collect()
}

/// Returns the facts of all public items.
pub(crate) fn of(crates: &Crates) -> Facts {
    let mut facts = Facts::new();
    for (&key, paths) in &crates.paths {
        let syntax = Syntax { crates, library: key.library, owner: &paths[0] };
        Writer { syntax, facts: &mut facts }.item(key, paths);
    }

    for (library, docs) in crates.list.iter().enumerate() {
        for item in docs.index.values() {
            let ItemEnum::Impl(block) = &item.inner else { continue };
            let syntax = Syntax { crates, library, owner: "Self" };
            let owner = syntax.of(&block.for_);
            Writer { syntax: Syntax { owner: &owner, ..syntax }, facts: &mut facts }.implementation(block);
        }
    }
    facts
}

/// Returns the automatic traits of a hidden type, unchecked: rustdoc omits them.
fn assumed(name: &str, item: &Item) -> Vec<String> {
    if !item.attrs.contains(&Attribute::Other("#[doc(hidden)]".to_owned())) {
        return Vec::new();
    }
    vec![format!("impl {name}: Send"), format!("impl {name}: Sync")]
}

/// Collects the facts of one item, which is the owner in `syntax`.
struct Writer<'a> {
    syntax: Syntax<'a>,
    facts: &'a mut Facts,
}

impl<'a> Writer<'a> {
    fn item(&mut self, key: Key, paths: &[String]) {
        let syntax = self.syntax;
        let name = syntax.owner;
        let item = syntax.crates.item(key);

        let declaration = match item.map(|item| (item, &item.inner)) {
            Some((item, ItemEnum::Struct(inner))) => {
                match &inner.kind {
                    StructKind::Unit => self.complete(name, item, &[]),
                    StructKind::Tuple(fields) => self.tuple(name, item, fields),
                    StructKind::Plain { fields, has_stripped_fields } => {
                        self.fields(name, item, fields, *has_stripped_fields)
                    }
                }
                format!("struct {name}{}", syntax.generics(&inner.generics))
            }
            Some((item, ItemEnum::Enum(inner))) => {
                self.variants(item, &inner.variants);
                format!("enum {name}{}", syntax.generics(&inner.generics))
            }
            Some((_, ItemEnum::Trait(inner))) => {
                self.trait_members(inner);
                format!("trait {name}{} with [{}]", syntax.generics(&inner.generics), syntax.bounds(&inner.bounds))
            }
            Some((_, ItemEnum::TypeAlias(inner))) => {
                format!("type {name}{} = {}", syntax.generics(&inner.generics), syntax.of(&inner.type_))
            }
            // Each path of a value may lead to its own item, such as a wrapper in `compat`.
            Some((item, _)) => return paths.iter().for_each(|path| self.value(path, item)),
            None => format!("foreign {name}"),
        };
        self.facts.insert(declaration);
        self.facts.extend(item.into_iter().flat_map(|item| assumed(name, item)));
        self.facts.extend(paths[1..].iter().map(|path| format!("path {path} is {name}")));
    }

    fn value(&mut self, path: &str, item: &Item) {
        let fact = match &item.inner {
            ItemEnum::Function(function) => {
                self.facts.extend(function.header.is_const.then(|| format!("const fn {path}")));
                self.syntax.function(path, function)
            }
            ItemEnum::Constant { type_, .. } | ItemEnum::AssocConst { type_, .. } => {
                format!("const {path}: {}", self.syntax.of(type_))
            }
            ItemEnum::Static(inner) => format!("static {path}: {}", self.syntax.of(&inner.type_)),
            _ => format!("item {path}"),
        };
        self.facts.insert(fact);
    }

    fn variants(&mut self, owner: &Item, variants: &[Id]) {
        let variants = self.members(variants);
        self.complete(self.syntax.owner, owner, &variants);

        for (name, item) in variants {
            let ItemEnum::Variant(variant) = &item.inner else { continue };
            let path = format!("{}::{name}", self.syntax.owner);
            match &variant.kind {
                VariantKind::Plain => self.facts.extend([format!("unit {path}")]),
                VariantKind::Tuple(fields) => self.tuple(&path, item, fields),
                VariantKind::Struct { fields, has_stripped_fields } => {
                    self.fields(&path, item, fields, *has_stripped_fields)
                }
            }
        }
    }

    fn tuple(&mut self, path: &str, owner: &Item, fields: &[Option<Id>]) {
        let public: Vec<Id> = fields.iter().flatten().copied().collect();
        self.fields(path, owner, &public, public.len() < fields.len());
    }

    fn fields(&mut self, path: &str, owner: &Item, fields: &[Id], has_private_fields: bool) {
        let fields = self.members(fields);
        if !has_private_fields {
            self.complete(path, owner, &fields);
        }

        for (name, item) in fields {
            let ItemEnum::StructField(type_) = &item.inner else { continue };
            self.facts.insert(format!("field {path}.{name}: {}", self.syntax.of(type_)));
        }
    }

    fn trait_members(&mut self, inner: &Trait) {
        let owner = self.syntax.owner;
        let mut required = BTreeSet::new();
        for (name, item) in self.members(&inner.items) {
            self.value(&format!("{owner}::{name}"), item);
            if !matches!(&item.inner, ItemEnum::Function(function) if function.has_body) {
                required.insert(name.to_owned());
            }
        }

        self.facts.insert(format!("all {owner} {{ {} }}", list(required)));
        self.facts.extend(inner.is_dyn_compatible.then(|| format!("dyn {owner}")));
    }

    fn implementation(&mut self, block: &Impl) {
        let owner = self.syntax.owner;
        let Some(implemented) = &block.trait_ else {
            return self
                .members(&block.items)
                .into_iter()
                .for_each(|(name, item)| self.value(&format!("{owner}::{name}"), item));
        };

        let implemented = self.syntax.path(implemented);
        if block.blanket_impl.is_none() && !block.is_negative && !IGNORED_TRAITS.contains(&implemented.as_str()) {
            self.facts.insert(format!("impl {owner}: {implemented}"));
        }
    }

    /// States that `owner` has no further members, unless `owner` is `#[non_exhaustive]`.
    fn complete(&mut self, path: &str, owner: &Item, members: &[(&str, &Item)]) {
        if !owner.attrs.contains(&Attribute::NonExhaustive) {
            let names: BTreeSet<String> = members.iter().map(|(name, _)| (*name).to_owned()).collect();
            self.facts.insert(format!("all {path} {{ {} }}", list(names)));
        }
    }

    fn members(&self, ids: &[Id]) -> Vec<(&'a str, &'a Item)> {
        let Syntax { crates, library, .. } = self.syntax;
        let items = ids.iter().filter_map(|&id| crates.item(Key { library, id }));
        items.filter_map(|item| Some((item.name.as_deref()?, item))).collect()
    }
}
