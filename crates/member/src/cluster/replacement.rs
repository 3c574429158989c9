//! Instructions for replacing a member whose data was lost or rolled back.

use std::fmt;

use kvorum_proto::ids::MemberId;

use super::ClusterMember;

/// The commands that remove a member and add it again, as text for an operator.
///
/// A member that lost its votes and acknowledged entries must not rejoin under its old ID: it could help
/// elect a leader that lacks acknowledged writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplacementInstructions {
    /// The member to be replaced.
    pub member: ClusterMember,
    /// Client URLs of the other members; empty when none is known.
    pub endpoints: Vec<String>,
}

impl ReplacementInstructions {
    /// Builds the instructions for member `id`. `name` and `peer_urls` are fallbacks for data missing from
    /// `members`.
    pub fn for_member<'a>(
        id: MemberId,
        members: impl IntoIterator<Item = &'a ClusterMember>,
        name: &str,
        peer_urls: &[String],
    ) -> Self {
        let mut member = ClusterMember::new(id, peer_urls.to_vec(), false);
        let mut endpoints = Vec::new();
        for other in members {
            if other.id() == id {
                member = other.clone();
            } else {
                endpoints.extend(other.client_urls.iter().cloned());
            }
        }
        if member.name.is_empty() {
            name.clone_into(&mut member.name);
        }
        Self { member, endpoints }
    }
}

impl fmt::Display for ReplacementInstructions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterMember {
            name,
            peer_urls,
            is_learner,
            ..
        } = &self.member;
        let learner = if *is_learner { " --learner" } else { "" };
        write!(
            f,
            "replace the member: `etcdctl member remove {}`, then `etcdctl member add {} --peer-urls={}{learner}`, \
             then start it with an empty data directory and --initial-cluster-state=existing",
            self.member.id(),
            shell_quote(name),
            shell_quote(&peer_urls.join(",")),
        )?;
        // Not part of the commands: etcdctl refuses a flag whose variable is set.
        if !self.endpoints.is_empty() {
            write!(
                f,
                "; the other members serve at {}",
                self.endpoints.join(",")
            )?;
        }
        Ok(())
    }
}

impl ReplacementInstructions {
    /// The instructions, after what to do if they are not needed or cannot work.
    pub fn for_lost_data(&self) -> String {
        format!(
            "if its volume is not mounted, mount it; if most members have lost their data, run \
             --kvorum-recover=plan on one that has not; otherwise start it with --kvorum-replace-lost if the \
             leader accepts joins, or {self}"
        )
    }
}

impl ClusterMember {
    /// The command that adds a learner with this member's name and peer URLs.
    pub fn add_as_learner_command(&self) -> String {
        let (name, urls) = (
            shell_quote(&self.name),
            shell_quote(&self.peer_urls.join(",")),
        );
        format!("etcdctl member add {name} --learner --peer-urls={urls}")
    }
}

fn shell_quote(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/,@%+=".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, client_urls: &[&str]) -> ClusterMember {
        let mut member =
            ClusterMember::new(MemberId(id), vec![format!("http://m{id}:2380")], id == 3);
        name.clone_into(&mut member.name);
        member.client_urls = client_urls.iter().map(|&url| url.to_owned()).collect();
        member
    }

    #[test]
    fn member_replacement_instructions_include_id_name_urls_endpoints() {
        let members = [member(1, "a", &["http://m1:2379"]), member(3, "", &[])];
        let text =
            ReplacementInstructions::for_member(MemberId(3), &members, "it's", &[]).to_string();
        let remove = "`etcdctl member remove 3`";
        assert!(text.ends_with("serve at http://m1:2379"), "{text}");
        assert!(text.contains(remove), "{text}");
        let add = r"`etcdctl member add 'it'\''s' --peer-urls=http://m3:2380 --learner`";
        assert!(text.contains(add), "{text}");
    }

    #[test]
    fn replacement_instructions_for_unknown_member_use_configured_values() {
        let urls = ["http://[::1]:2380".to_owned()];
        let text = ReplacementInstructions::for_member(MemberId(0xab), [], "n", &urls).to_string();
        assert!(text.contains("`etcdctl member remove ab`"), "{text}");
        let add = "`etcdctl member add n --peer-urls='http://[::1]:2380'`";
        assert!(text.contains(add), "{text}");
    }
}
