//! The `auth`, `user` and `role` commands.
//!
//! Source: v3.7.1 `etcdctl/ctlv3/command/auth_command.go`, `user_command.go`, `role_command.go`.

use std::io::ErrorKind;

use kvorum_cli::failure::refuse;
use kvorum_cli::{CommandError, ParsedArgs, input, print_text};
use kvorum_client::{KeyRange, PermissionType, prefix_end};

use super::{load_settings_and_connect, load_settings_and_connect_with_timeout};
use crate::failure::from_client_error;
use crate::output::PrintableReply;
use crate::password::prompt_password;

/// The user and role that must exist before authentication can be enabled.
const ROOT: &str = "root";
const NO_ROOT_ROLE: &str = "etcdserver: root user does not have root role";
const UNBOUNDED: &[u8] = &[0];

/// Returns exactly `N` user or role names, or fails with `usage`.
fn exact_user_or_role_names<const N: usize>(
    line: &ParsedArgs,
    usage: &str,
) -> Result<[String; N], CommandError> {
    let arguments = line.exact_arguments::<N>(usage)?;
    let mut names = [const { String::new() }; N];
    for (name, argument) in names.iter_mut().zip(&arguments) {
        *name = input::require_utf8("name", argument)?;
    }
    Ok(names)
}

/// Decodes a password as UTF-8. The error message must not include the password.
fn password_from_utf8(bytes: &[u8]) -> Result<String, CommandError> {
    let text = str::from_utf8(bytes).map(str::to_owned);
    text.map_err(|_| CommandError::bad_arguments("the password is not valid UTF-8"))
}

pub(crate) async fn auth_enable(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = exact_user_or_role_names(&line, "auth enable command does not accept any arguments")?;
    let (_, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    if let Err(error) = client.auth_enable().await {
        if !error.has_status_message(NO_ROOT_ROLE) {
            return Err(from_client_error(error));
        }
        client.role_add(ROOT).await.map_err(from_client_error)?;
        client
            .user_grant_role(ROOT, ROOT)
            .await
            .map_err(from_client_error)?;
        client.auth_enable().await.map_err(from_client_error)?;
    }
    print_text("Authentication Enabled\n");
    Ok(())
}

pub(crate) async fn auth_disable(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = exact_user_or_role_names(&line, "auth disable command does not accept any arguments")?;
    let (_, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    client.auth_disable().await.map_err(from_client_error)?;
    print_text("Authentication Disabled\n");
    Ok(())
}

pub(crate) async fn auth_status(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = exact_user_or_role_names(&line, "auth status command does not accept any arguments")?;
    let (printer, client) = load_settings_and_connect_with_timeout(&mut line).await?;
    let response = client.auth_status().await;
    let response = response.map_err(from_client_error)?;
    printer.print(&PrintableReply::AuthStatus(response))
}

pub(crate) async fn user_add(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [argument] =
        &line.exact_arguments("user add command requires user name as its argument")?;
    let name = |bytes| input::require_utf8("name", bytes);
    let given = line.string_flag("new-user-password");
    let (name, password) = match argument.iter().position(|&byte| byte == b':') {
        _ if line.bool_flag("no-password") => (name(argument)?, None),
        _ if !given.is_empty() => (name(argument)?, Some(given)),
        Some(0) => return refuse("empty user name is not allowed"),
        Some(colon) => {
            let password = password_from_utf8(&argument[colon + 1..])?;
            (name(&argument[..colon])?, Some(password))
        }
        None => {
            let name = name(argument)?;
            let password = read_new_password(&line, &name).await?;
            (name, Some(password))
        }
    };
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.user_add(&name, password.as_deref()).await;
    let response = response.map_err(from_client_error)?;
    let text = format!("User {name} created");
    printer.confirm(text, response.header)
}

pub(crate) async fn user_delete(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] = exact_user_or_role_names(
        &line,
        "user delete command requires user name as its argument",
    )?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.user_delete(&name).await.map_err(from_client_error)?;
    let text = format!("User {name} deleted");
    printer.confirm(text, response.header)
}

pub(crate) async fn user_get(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] =
        exact_user_or_role_names(&line, "user get command requires user name as its argument")?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.user_get(&name).await.map_err(from_client_error)?;
    if !line.bool_flag("detail") {
        return printer.print(&PrintableReply::User(name, response));
    }
    print_text(&format!("User: {name}\n"));
    for role in response.roles {
        print_text("\n");
        let response = client.role_get(&role).await.map_err(from_client_error)?;
        printer.print(&PrintableReply::Role(role, response))?;
    }
    Ok(())
}

pub(crate) async fn user_list(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = exact_user_or_role_names(&line, "user list command requires no arguments")?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.user_list().await.map_err(from_client_error)?;
    printer.print(&PrintableReply::Users(response))
}

pub(crate) async fn user_passwd(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] = exact_user_or_role_names(
        &line,
        "user passwd command requires user name as its argument",
    )?;
    let password = read_new_password(&line, &name).await?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.user_change_password(&name, &password).await;
    let response = response.map_err(from_client_error)?;
    printer.confirm("Password updated", response.header)
}

pub(crate) async fn user_grant_role(mut line: ParsedArgs) -> Result<(), CommandError> {
    let usage = "user grant command requires user name and role name as its argument";
    let [user, role] = exact_user_or_role_names(&line, usage)?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client
        .user_grant_role(&user, &role)
        .await
        .map_err(from_client_error)?;
    let text = format!("Role {role} is granted to user {user}");
    printer.confirm(text, response.header)
}

pub(crate) async fn user_revoke_role(mut line: ParsedArgs) -> Result<(), CommandError> {
    let usage = "user revoke-role requires user name and role name as its argument";
    let [user, role] = exact_user_or_role_names(&line, usage)?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.user_revoke_role(&user, &role).await;
    let response = response.map_err(from_client_error)?;
    let text = format!("Role {role} is revoked from user {user}");
    printer.confirm(text, response.header)
}

/// Prompts for a new password twice or, with `--interactive=false`, takes the first word on stdin.
async fn read_new_password(line: &ParsedArgs, user: &str) -> Result<String, CommandError> {
    if !line.bool_flag("interactive") {
        let text = match crate::stdin::read_line(crate::stdin::SHORT_LINE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                return refuse(error.to_string());
            }
            // Without input the password is empty; the server decides whether that is allowed.
            read => read.unwrap_or_default(),
        };
        let mut words = text.split(u8::is_ascii_whitespace);
        let first = words.find(|word| !word.is_empty());
        return password_from_utf8(first.unwrap_or_default());
    }
    let failed = |error| CommandError::bad_arguments(format!("failed to ask password: {error}"));
    let first = prompt_password(&format!("Password of {user}: "))
        .await
        .map_err(failed)?;
    if first.is_empty() {
        return refuse("empty password");
    }
    let prompt = format!("Type password of {user} again for confirmation: ");
    let second = prompt_password(&prompt).await.map_err(failed)?;
    if first != second {
        return refuse("given passwords are different");
    }
    Ok(first)
}

pub(crate) async fn role_add(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] =
        exact_user_or_role_names(&line, "role add command requires role name as its argument")?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.role_add(&name).await.map_err(from_client_error)?;
    let text = format!("Role {name} created");
    printer.confirm(text, response.header)
}

pub(crate) async fn role_delete(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] = exact_user_or_role_names(
        &line,
        "role delete command requires role name as its argument",
    )?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.role_delete(&name).await.map_err(from_client_error)?;
    let text = format!("Role {name} deleted");
    printer.confirm(text, response.header)
}

pub(crate) async fn role_get(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [name] =
        exact_user_or_role_names(&line, "role get command requires role name as its argument")?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.role_get(&name).await.map_err(from_client_error)?;
    printer.print(&PrintableReply::Role(name, response))
}

pub(crate) async fn role_list(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [] = exact_user_or_role_names(&line, "role list command requires no arguments")?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.role_list().await.map_err(from_client_error)?;
    printer.print(&PrintableReply::Roles(response))
}

pub(crate) async fn role_grant_permission(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [role, kind, key, ..] = line.arguments.as_slice() else {
        return refuse(GRANT_USAGE);
    };
    let kind = match kind.to_ascii_lowercase().as_slice() {
        b"read" => PermissionType::Read,
        b"write" => PermissionType::Write,
        b"readwrite" => PermissionType::Readwrite,
        _ => {
            let text = format!("invalid permission type: {}", input::display_bytes(kind));
            return refuse(text);
        }
    };
    let range = permission_range_from_args(&line, key, line.arguments.get(3))?;
    let role = input::require_utf8("name", role)?;
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.role_grant_permission(&role, kind, range).await;
    let response = response.map_err(from_client_error)?;
    let text = format!("Role {role} updated");
    printer.confirm(text, response.header)
}

const GRANT_USAGE: &str =
    "role grant command requires role name, permission type, and key [endkey] as its argument";

pub(crate) async fn role_revoke_permission(mut line: ParsedArgs) -> Result<(), CommandError> {
    let [role, key, ..] = line.arguments.as_slice() else {
        return refuse(REVOKE_USAGE);
    };
    let range = permission_range_from_args(&line, key, line.arguments.get(2))?;
    let what = match range.range_end.as_ref() {
        [] => [b"key ", key.as_slice()].concat(),
        UNBOUNDED => [b"range [", key.as_slice(), b", <open ended>"].concat(),
        end => [b"range [", key.as_slice(), b", ", end, b")"].concat(),
    };
    let role = input::require_utf8("name", role)?;
    let from = format!(" is revoked from role {role}");
    let text = [b"Permission of ", what.as_slice(), from.as_bytes()].concat();
    let (printer, client) = load_settings_and_connect(&mut line).await?;
    let response = client.role_revoke_permission(&role, range).await;
    let response = response.map_err(from_client_error)?;
    printer.confirm(text, response.header)
}

const REVOKE_USAGE: &str =
    "role revoke-permission command requires role name and key [endkey] as its argument";

/// Builds a permission's key range. An empty key means the smallest key or, with `--prefix` or `--from-key`,
/// all keys.
fn permission_range_from_args(
    line: &ParsedArgs,
    key: &[u8],
    end: Option<&Vec<u8>>,
) -> Result<KeyRange, CommandError> {
    let (prefix, from_key) = (line.bool_flag("prefix"), line.bool_flag("from-key"));

    let (key, range_end) = match end {
        _ if prefix && from_key && (key.is_empty() || end.is_none()) => {
            return refuse("--from-key and --prefix flags are mutually exclusive");
        }
        _ if key.is_empty() && (prefix || from_key) => (UNBOUNDED.into(), UNBOUNDED.into()),
        _ if key.is_empty() => (UNBOUNDED.into(), Vec::new().into()),
        Some(_) if prefix => return refuse("unexpected endkey argument with --prefix flag"),
        Some(_) if from_key => return refuse("unexpected endkey argument with --from-key flag"),
        Some(end) => (key.to_vec().into(), end.clone().into()),
        None if prefix => (key.to_vec().into(), prefix_end(key)),
        None if from_key => (key.to_vec().into(), UNBOUNDED.into()),
        None => (key.to_vec().into(), Vec::new().into()),
    };
    Ok(KeyRange { key, range_end })
}
