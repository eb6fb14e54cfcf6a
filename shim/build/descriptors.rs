//! Derives protobuf descriptors from the source code of the `prost` message types. Field numbers and types come from
//! the attributes. Names come from the Rust fields, or from their alias where etcd's name is not valid in Rust.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use detcd_build::services::{SERVICES, message, snake};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet, MethodDescriptorProto, OneofDescriptorProto, ServiceDescriptorProto,
};
use syn::parse::{Parse, ParseStream};
use syn::punctuated::Punctuated;
use syn::{Attribute, Expr, Ident, Item, ItemEnum, ItemMod, ItemStruct, LitInt, LitStr, Meta, Token, braced};

/// The protobuf packages of the client API, in dependency order.
const PACKAGES: [&str; 5] = ["mvccpb", "authpb", "etcdserverpb", "v3lockpb", "v3electionpb"];

/// The files with the messages of log entries, which are not part of the client API.
const ENTRIES: [&str; 2] = ["entry.rs", "standby.rs"];

/// The items parsed from the Rust files of one protobuf package.
#[derive(Default)]
struct Package {
    structs: Vec<ItemStruct>,
    enumerations: Vec<Enumeration>,
    /// The types nested in each message, by the message's name in snake case.
    nested: BTreeMap<String, Nested>,
}

#[derive(Default)]
struct Nested {
    enumerations: Vec<Enumeration>,
    choices: Vec<ItemEnum>,
}

/// A parsed invocation of `enumeration!`, such as `SortOrder { None = 0 "NONE", }`.
struct Enumeration {
    name: Ident,
    values: Vec<(i32, String)>,
}

impl Parse for Enumeration {
    fn parse(input: ParseStream<'_>) -> syn::Result<Enumeration> {
        let name = input.parse()?;
        let body;
        braced!(body in input);
        let mut values = Vec::new();
        while !body.is_empty() {
            let _: Ident = body.parse()?;
            let _: Token![=] = body.parse()?;
            let number = body.parse::<LitInt>()?.base10_parse()?;
            values.push((number, body.parse::<LitStr>()?.value()));
            let _: Option<Token![,]> = body.parse()?;
        }
        Ok(Enumeration { name, values })
    }
}

/// Returns the descriptors of the packages in `folder`, and of the services.
pub fn describe(folder: &Path) -> FileDescriptorSet {
    let packages = PACKAGES.map(|name| (name, Package::read(folder, name)));
    let names: Vec<(String, &str)> = packages
        .iter()
        .flat_map(|(name, package)| package.structs.iter().map(|item| (item.ident.to_string(), *name)))
        .collect();
    // Message names are unique across packages.
    let full_name = |message: &str| {
        let (_, package) = names.iter().find(|(name, _)| name == message).unwrap_or_else(|| panic!("no {message}"));
        format!(".{package}.{message}")
    };
    let file = |(place, (name, package)): (usize, &(&str, Package))| FileDescriptorProto {
        name: Some(format!("{name}.proto")),
        package: Some(name.to_string()),
        dependency: PACKAGES[..place].iter().map(|name| format!("{name}.proto")).collect(),
        message_type: package.structs.iter().map(|item| package.describe(name, item, &full_name)).collect(),
        enum_type: package.enumerations.iter().map(Enumeration::describe).collect(),
        service: services(name, &full_name),
        syntax: Some("proto3".into()),
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: packages.iter().enumerate().map(file).collect() }
}

fn services(package: &str, full_name: &impl Fn(&str) -> String) -> Vec<ServiceDescriptorProto> {
    let method = |(name, question, answer): &(&str, &str, &str)| {
        let ((question, asks_often), (answer, answers_often)) = (message(question), message(answer));
        MethodDescriptorProto {
            name: Some(name.to_string()),
            input_type: Some(full_name(question)),
            output_type: Some(full_name(answer)),
            client_streaming: Some(asks_often),
            server_streaming: Some(answers_often),
            ..MethodDescriptorProto::default()
        }
    };
    let own = SERVICES.iter().filter(|(of, _, _)| *of == package);
    own.map(|(_, name, calls)| ServiceDescriptorProto {
        name: Some(name.to_string()),
        method: calls.iter().map(method).collect(),
        ..ServiceDescriptorProto::default()
    })
    .collect()
}

impl Package {
    fn read(folder: &Path, name: &str) -> Package {
        let mut package = Package::default();
        let files = match fs::read_dir(folder.join(name)) {
            Ok(entries) => entries
                .map(|entry| entry.expect("the folder can be read").path())
                .filter(|file| !ENTRIES.iter().any(|name| file.ends_with(name)))
                .collect(),
            Err(_) => vec![folder.join(name).with_extension("rs")],
        };
        for file in files {
            let text = fs::read_to_string(&file).expect("the messages are beside this crate");
            let file = syn::parse_file(&text).expect("they are Rust");
            file.items.into_iter().for_each(|item| package.take(item));
        }
        package
    }

    fn take(&mut self, item: Item) {
        match item {
            Item::Struct(item) if is_message(&item) => self.structs.push(item),
            Item::Macro(item) if item.mac.path.is_ident("enumeration") => {
                self.enumerations.push(item.mac.parse_body().expect("an enumeration"));
            }
            Item::Mod(ItemMod { ident, content: Some((_, items)), .. }) => {
                let nested = self.nested.entry(ident.to_string()).or_default();
                for item in items {
                    match item {
                        Item::Enum(item) => nested.choices.push(item),
                        Item::Macro(item) => nested.enumerations.push(item.mac.parse_body().expect("an enumeration")),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }

    fn describe(&self, package: &str, item: &ItemStruct, full_name: &impl Fn(&str) -> String) -> DescriptorProto {
        let none = Nested::default();
        let nested = self.nested.get(&snake(&item.ident.to_string())).unwrap_or(&none);
        let full_enumeration = |path: &str| match path.split_once("::") {
            Some((_, name)) => format!(".{package}.{}.{name}", item.ident),
            None => format!(".{package}.{path}"),
        };
        let mut message = DescriptorProto {
            name: Some(item.ident.to_string()),
            enum_type: nested.enumerations.iter().map(Enumeration::describe).collect(),
            ..DescriptorProto::default()
        };
        for field in &item.fields {
            let words = Words::of(&field.attrs);
            let name = field.ident.as_ref().expect("messages have names for their fields").to_string();
            let name = alias(&field.attrs).unwrap_or_else(|| name.trim_start_matches("r#").to_string());
            let Some(choice) = words.get("oneof") else {
                message.field.push(words.describe(name, &field.ty, full_name, &full_enumeration));
                continue;
            };
            let place = i32::try_from(message.oneof_decl.len()).expect("a small number");
            let choices = nested.choices.iter().find(|item| choice.ends_with(&format!("::{}", item.ident)));
            for variant in &choices.expect("the choices stand beside the message").variants {
                let content = variant.fields.iter().next().expect("each has something");
                let words = Words::of(&variant.attrs);
                let name = snake(&variant.ident.to_string());
                let mut field = words.describe(name, &content.ty, full_name, &full_enumeration);
                field.oneof_index = Some(place);
                message.field.push(field);
            }
            message.oneof_decl.push(OneofDescriptorProto { name: Some(name), ..OneofDescriptorProto::default() });
        }
        message
    }
}

impl Enumeration {
    fn describe(&self) -> EnumDescriptorProto {
        let value = |(number, name): &(i32, String)| EnumValueDescriptorProto {
            name: Some(name.clone()),
            number: Some(*number),
            ..EnumValueDescriptorProto::default()
        };
        EnumDescriptorProto {
            name: Some(self.name.to_string()),
            value: self.values.iter().map(value).collect(),
            ..EnumDescriptorProto::default()
        }
    }
}

/// The arguments of a `#[prost(...)]` attribute, each with its value, if any.
struct Words(BTreeMap<String, String>);

impl Words {
    fn of(attributes: &[Attribute]) -> Words {
        let own = attributes.iter().find(|attribute| attribute.path().is_ident("prost")).expect("each field has it");
        let words = own.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated).expect("a list");
        let word = |word: Meta| {
            let name = word.path().require_ident().expect("a word").to_string();
            (name, word.require_name_value().ok().map_or_else(String::new, |pair| text(&pair.value)))
        };
        Words(words.into_iter().map(word).collect())
    }

    fn get(&self, word: &str) -> Option<&str> {
        self.0.get(word).map(String::as_str)
    }

    fn describe(
        &self,
        name: String,
        of: &syn::Type,
        full_name: &impl Fn(&str) -> String,
        full_enumeration: &impl Fn(&str) -> String,
    ) -> FieldDescriptorProto {
        let kinds = [
            ("int64", Type::Int64),
            ("uint64", Type::Uint64),
            ("uint32", Type::Uint32),
            ("bool", Type::Bool),
            ("string", Type::String),
            ("bytes", Type::Bytes),
            ("message", Type::Message),
            ("enumeration", Type::Enum),
        ];
        let (word, kind) = kinds.into_iter().find(|(word, _)| self.get(word).is_some()).expect("a known kind");
        let type_name = match kind {
            Type::Message => Some(full_name(&innermost(of))),
            Type::Enum => self.get(word).map(full_enumeration),
            _ => None,
        };
        let label = if self.get("repeated").is_some() { Label::Repeated } else { Label::Optional };
        FieldDescriptorProto {
            name: Some(name),
            number: self.get("tag").map(|number| number.parse().expect("a number")),
            label: Some(label.into()),
            r#type: Some(kind.into()),
            type_name,
            ..FieldDescriptorProto::default()
        }
    }
}

fn is_message(item: &ItemStruct) -> bool {
    let derives = item.attrs.iter().filter(|attribute| attribute.path().is_ident("derive"));
    let mut derived = derives
        .flat_map(|list| list.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated).expect("paths"));
    derived.any(|path| path.segments.last().is_some_and(|name| name.ident == "Message"))
}

/// The name in `#[doc(alias = "...")]`.
fn alias(attributes: &[Attribute]) -> Option<String> {
    let mut docs = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    let alias = docs.find_map(|doc| doc.parse_args::<syn::MetaNameValue>().ok())?;
    Some(text(&alias.value))
}

/// The last name in `Option<Vec<super::KeyValue>>`.
fn innermost(of: &syn::Type) -> String {
    let syn::Type::Path(path) = of else { panic!("the type of a field has a name") };
    let last = path.path.segments.last().expect("a path is not empty");
    match &last.arguments {
        syn::PathArguments::AngleBracketed(inner) => match inner.args.first() {
            Some(syn::GenericArgument::Type(inner)) => innermost(inner),
            _ => panic!("messages are generic over types alone"),
        },
        _ => last.ident.to_string(),
    }
}

fn text(value: &Expr) -> String {
    match value {
        Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }) => text.value(),
        _ => panic!("values are texts"),
    }
}
