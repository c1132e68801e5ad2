//! `pontoon address`.

use pontoon_proto::v1::{AddressResponse, CreateAddressRequest, ListAddressesRequest, RemoveAddressRequest};

use super::repeat::Creation;
use super::{each, line};
use crate::args::{AddressCommand, CreateAddressArgs, ListArgs, lists};
use crate::failure::Failure;
use crate::output::Output;
use crate::render;
use crate::session::{Kind, Session};

pub(super) async fn run(command: &AddressCommand, session: &Session, output: &Output) -> Result<(), Failure> {
    match command {
        AddressCommand::Create(args) => create(args, session, output).await,
        AddressCommand::Ls(args) => list(args, session, output).await,
        AddressCommand::Rm { addresses, network, force } => {
            each(addresses, output, async |name| remove(&network.qualify(name), *force, session, output).await).await;
            Ok(())
        }
    }
}

async fn create(args: &CreateAddressArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = CreateAddressRequest {
        name: args.name.clone(),
        network: args.network.clone(),
        selector: args.selector.clone(),
        addresses: args.addresses.clone(),
    };
    let waiting = format!("creating address {}", args.name);

    let creation = Creation { session, output, option: args.repeat };
    let send = async |request| session.addresses().create_address(request).await;
    let answer = creation.call(Kind::WORK, &waiting, request, send).await?;
    print(&answer, output)
}

async fn list(args: &ListArgs, session: &Session, output: &Output) -> Result<(), Failure> {
    let request =
        ListAddressesRequest { network: args.network.clone().unwrap_or_default(), read: Some(args.read.into()) };
    let mut answer = session.call(Kind::READ, "listing addresses", session.addresses().list_addresses(request)).await?;

    output.freshness(answer.freshness.as_ref());
    output.warnings(&answer.warnings);
    output.select(lists::ADDRESSES.sieve(&args.list), &mut answer.addresses, |view| {
        let Some(address) = &view.address else { return Vec::new() };
        vec![("id", address.id.to_string()), ("name", address.name.clone()), ("network", view.network_name.clone())]
    });
    output.list(&args.list, &answer, || render::address::list(&answer.addresses))
}

async fn remove(address: &str, force: bool, session: &Session, output: &Output) -> Result<(), Failure> {
    let request = RemoveAddressRequest { address: address.to_owned(), force };
    let waiting = format!("removing address {address}");
    let answer = session.call(Kind::WORK, &waiting, session.addresses().remove_address(request)).await?;
    print(&answer, output)
}

/// Prints an answer and its warnings.
fn print(answer: &AddressResponse, output: &Output) -> Result<(), Failure> {
    output.warnings(&answer.warnings);
    output.message(answer, || answer.address.iter().map(render::address::name).map(line).collect())
}
