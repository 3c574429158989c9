//! `member`: list, add, remove, update, promote.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/member_command.go`.

use kvorum_cli::failure::refuse;
use kvorum_client::Error;
use kvorum_proto::etcdserverpb::MemberListResponse;
use kvorum_proto::list;

use super::endpoint::connect_to_leader;
use super::member_name::resolve_member;
use super::{is_serializable, load_settings, load_settings_and_connect_with_timeout};
use crate::failure::from_client_error;
use crate::output::{OutputFormat, PrintableReply};
use kvorum_cli::{CommandError, ParsedArgs, go, input, print_text};

const NO_MEMBER: &str = "member ID is not provided";

fn peer_urls_flag(line: &ParsedArgs) -> Result<Vec<String>, CommandError> {
    let urls = line.string_flag("peer-urls");
    let urls: Vec<String> = list::items(&urls).into_iter().map(str::to_owned).collect();
    if urls.is_empty() {
        return refuse("member peer urls not provided");
    }
    Ok(urls)
}

pub(crate) async fn list(mut line: ParsedArgs) -> Result<(), CommandError> {
    let linearizable = !is_serializable(&line)?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client
        .member_list(linearizable)
        .await
        .map_err(from_client_error)?;
    printer.print(&PrintableReply::Members(response))
}

pub(crate) async fn add(mut line: ParsedArgs) -> Result<(), CommandError> {
    let name = match line.arguments.as_slice() {
        [] => return refuse("member name not provided"),
        [name] => input::require_utf8("member name", name)?,
        arguments => {
            let urls = arguments
                .iter()
                .map(|word| input::display_bytes(word))
                .filter(|word| word.to_lowercase().starts_with("http"));
            let hints: String = urls
                .map(|url| format!(", did you mean --peer-urls={url}"))
                .collect();
            return refuse(format!("too many arguments{hints}"));
        }
    };
    let urls = peer_urls_flag(&line)?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client
        .member_add(urls, line.bool_flag("learner"))
        .await
        .map_err(from_client_error)?;
    let added = response.member.as_ref().map(|member| member.id);
    // The user must pass this list as `--initial-cluster` to the new member.
    let listed = response.members.iter().flat_map(|member| {
        let shown = if Some(member.id) == added {
            &name
        } else {
            &member.name
        };
        member
            .peer_ur_ls
            .iter()
            .map(move |url| format!("{shown}={url}"))
    });
    let cluster = listed.collect::<Vec<_>>().join(",");
    printer.print(&PrintableReply::MemberAdded(response))?;
    if printer.format == OutputFormat::Simple {
        let quote = |text: &str| go::quote(text.as_bytes());
        print_text(&format!(
            "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
             ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
            quote(&name),
            quote(&cluster),
            quote(&line.string_flag("peer-urls"))
        ));
    }
    Ok(())
}

pub(crate) async fn remove(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [argument] = line.exact_arguments(NO_MEMBER)?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let member = resolve_member(&client, &argument).await?;
    let response = client
        .member_remove(member)
        .await
        .map_err(from_client_error)?;
    let (header, members) = (response.header, response.members);
    let list = MemberListResponse { header, members };
    let reply = PrintableReply::MemberChanged("removed from", member, list);
    printer.print(&reply)
}

pub(crate) async fn update(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [argument] = line.exact_arguments(NO_MEMBER)?;
    let urls = peer_urls_flag(&line)?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let member = resolve_member(&client, &argument).await?;
    let response = client
        .member_update(member, urls)
        .await
        .map_err(from_client_error)?;
    let (header, members) = (response.header, response.members);
    let list = MemberListResponse { header, members };
    let reply = PrintableReply::MemberChanged("updated in", member, list);
    printer.print(&reply)
}

pub(crate) async fn promote(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [argument] = line.exact_arguments(NO_MEMBER)?;
    let settings = load_settings(&mut line).await?;
    let client = settings.connect_with_timeout().await?;
    let member = resolve_member(&client, &argument).await?;
    let response = match client.member_promote(member).await {
        // A follower can forward a token to the leader, but not a client certificate.
        Err(Error::Status(status)) if status.message == "etcdserver: not leader" => {
            match connect_to_leader(&settings).await {
                Ok((leader, _)) => leader.member_promote(member).await,
                Err(_) => Err(Error::Status(status)),
            }
        }
        outcome => outcome,
    };
    let response = response.map_err(from_client_error)?;
    let (header, members) = (response.header, response.members);
    let list = MemberListResponse { header, members };
    let reply = PrintableReply::MemberChanged("promoted in", member, list);
    settings.printer.print(&reply)
}
