//! The line that joins a machine: `gridctl join ENDPOINTS INVITATION`.
//!
//! The invitation is one word: `TOKEN.CLUSTER.AUTHORITY.CHECKSUM`. It has the whole certificate of
//! the authority, in the Base64 of PEM. So the new machine verifies the first replica that it talks
//! to, before it sends the token. A cluster without TLS has neither a name nor an authority in it.
//! In the line of `gridctl up`, `+` and the token of a replica follow `TOKEN` twice.

use raftgrid_base::hex;
use raftgrid_client::{AccessFile, ClientConfig};
use raftgrid_rpc::tls::Trust;
use raftgrid_rpc::token::Token;
use raftgrid_terminal::failure::{Failure, Result};
use sha2::{Digest, Sha256};

const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";
const PEM_LINE_CHARACTERS: usize = 64;
/// The checksum only finds mistakes of copying.
const CHECKSUM_BYTES: usize = 4;

/// Returns the command for an access file with a token.
pub(crate) fn command(file: &AccessFile) -> String {
    command_with(file, &[])
}

pub(super) fn command_with(file: &AccessFile, further: &[Token]) -> String {
    let tokens = Vec::from_iter(file.token.iter().chain(further).map(Token::expose));
    let mut fields = vec![tokens.join("+")];
    if let Some(trust) = &file.trust {
        fields.push(trust.cluster_name().to_owned());
        fields.extend(without_armor(trust.authorities()));
    }
    let text = fields.join(".");
    let endpoints = file.endpoints.join(",");
    // Shells expand the brackets of IPv6.
    let quote = if endpoints.contains('[') { "'" } else { "" };
    format!("gridctl join {quote}{endpoints}{quote} {text}.{}", checksum(&text))
}

/// Reads the two arguments of the command, and returns those of `command_with`. No error quotes a
/// token.
pub(super) fn parse(endpoints: &str, invitation: &str) -> Result<(AccessFile, Vec<Token>)> {
    let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
    let checked = ClientConfig::new(&endpoints).check_endpoints().ok();
    checked.and_then(|()| decode(endpoints, invitation.trim())).ok_or_else(|| {
        Failure::usage("the line is incomplete or damaged", "copy all of it again, as one line")
    })
}

fn decode(endpoints: Vec<String>, invitation: &str) -> Option<(AccessFile, Vec<Token>)> {
    let (text, _) = invitation.rsplit_once('.').filter(|(text, sum)| checksum(text) == *sum)?;
    let mut fields = text.split('.');
    let mut tokens = fields.next()?.split('+').map(|text| Token::parse(text).ok());
    let token = tokens.next()??;
    let further = tokens.collect::<Option<_>>()?;
    let cluster = fields.next();
    let authorities: String = fields.map(with_armor).collect();
    let trust = cluster.map(|name| Trust::new(name, &authorities)).transpose().ok()?;
    Some((AccessFile { endpoints, trust, token: Some(token), token_file: None }, further))
}

fn checksum(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..CHECKSUM_BYTES])
}

fn without_armor(pem: &str) -> impl Iterator<Item = String> {
    let bodies = pem.split(PEM_BEGIN).skip(1).filter_map(|rest| rest.split(PEM_END).next());
    bodies.map(|body| body.split_whitespace().collect())
}

fn with_armor(base64: &str) -> String {
    let lines = base64.as_bytes().chunks(PEM_LINE_CHARACTERS).map(String::from_utf8_lossy);
    format!("{PEM_BEGIN}\n{}\n{PEM_END}\n", Vec::from_iter(lines).join("\n"))
}

#[cfg(test)]
mod tests {
    use raftgrid_rpc::token::TokenKind;

    use super::*;
    use crate::cluster::authority::Authority;

    fn invitation() -> AccessFile {
        let pems = ["a", "b"].map(|name| Authority::generate(name).expect("a key").certificate);
        AccessFile {
            endpoints: vec!["10.0.0.1:1".to_owned(), "[::1]:2".to_owned()],
            trust: Some(Trust::new("lab", &pems.concat()).expect("they are PEM")),
            token: Some(Token::generate(TokenKind::Invitation)),
            token_file: None,
        }
    }

    fn arguments(file: &AccessFile) -> [String; 4] {
        shlex::split(&command(file)).expect("a shell reads it").try_into().expect("four words")
    }

    #[test]
    fn a_line_has_all_of_an_access_file() {
        for file in [invitation(), AccessFile { trust: None, ..invitation() }] {
            let [_, _, endpoints, word] = arguments(&file);
            assert_eq!(parse(&endpoints, &word).expect("it is whole").0.to_json(), file.to_json());
        }
    }

    #[test]
    fn a_line_that_lacks_its_end_or_any_letter_is_refused() {
        let [_, _, endpoints, word] = arguments(&invitation());
        for at in 0..word.len() {
            assert!(parse(&endpoints, &word[..at]).is_err());
            assert!(parse(&endpoints, &[&word[..at], &word[at + 1..]].concat()).is_err());
        }
        let swapped = parse(&word, &endpoints).expect_err("they are swapped").to_string();
        assert!(!swapped.contains("rgj_"), "{swapped}");
    }
}
