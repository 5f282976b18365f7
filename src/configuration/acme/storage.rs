//! Traefik's `acme.json`: accounts and certificates of all resolvers in one file of mode 0600.
//!
//! Traefik v3: `acme.storage`. The format is the same, and a file that others can read is rejected too. Fields from a
//! newer Traefik are preserved. The file is a JSON object that maps each resolver (an entry of `certificatesResolvers`)
//! to `{ "Account": …, "Certificates": […] }`. Pontoon adds a certificate's [`Provenance`] to its entry: which CA
//! issued it, and whether it is revoked or superseded.
//!
//! The file is overwritten in place, after the new content has gone to a *safety copy* next to it. A finished write
//! deletes that copy, so a *leftover* copy shows that a write was interrupted, or is still in progress.
//!
//! Differs: each write is synced and has a safety copy, so that neither a crash nor a full disk loses a certificate.
//!
//! Differs: new accounts have P-256 keys, which Traefik cannot read. They are written without `Email`, so that Traefik
//! registers its own account and keeps the certificates.

mod in_place;

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
pub use pontoon_base::state_file::replace;
use serde_json::{Map, Value, json};

use super::inventory::{Certificate, Inventory};
use super::provenance::Provenance;
use super::session::is_p256_key;
use super::state::{Account, Issued, ResolverContents, id};

/// The most bytes that are read of a file. It is far more than any real `acme.json` has.
const BYTES_MAX: u64 = 1 << 30;
/// The TLS store that Traefik records for each certificate.
const STORE: &str = "default";
/// The JSON pointer to an account's URL.
const URL: &str = "/Registration/uri";
/// The JSON pointer to an account's first contact address.
const CONTACT: &str = "/Registration/body/contact/0";
/// The `KeyType` of the accounts that Traefik creates. Traefik writes the key type `RSA4096` as this value.
const RSA: &str = "4096";
/// The `KeyType` of the accounts that Pontoon creates. Traefik writes the key type `EC256` as this value.
const P256: &str = "P256";

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("reading `{path}`: {source}", path = path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("permissions {mode:o} for {path} are too open, please use 600", path = path.display())]
    TooOpen { path: PathBuf, mode: u32 },
    #[error("`{path}` is not an acme.json of Traefik: {source}", path = path.display())]
    Format { path: PathBuf, source: serde_json::Error },
    #[error("writing `{path}`: {source}", path = path.display())]
    Write { path: PathBuf, source: std::io::Error },
}

/// The contents of a file, by resolver. The file does not record the ACME directory URL of an account's CA, so
/// `Account::directory` is empty.
pub type Resolvers = BTreeMap<String, ResolverContents>;

/// Reads a file. An empty or missing file has no resolvers. Blocks.
pub fn read(path: &Path) -> Result<Resolvers, Error> {
    Ok(Content::read(path)?.resolvers())
}

/// Creates an empty file and its directory, as Traefik does, unless the file exists. Blocks.
pub fn create(path: &Path) -> Result<(), Error> {
    if let Some(directory) = path.parent() {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.map_err(|source| Error::Write { path: path.to_owned(), source })?;
    }
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    match created {
        Err(source) if source.kind() != ErrorKind::AlreadyExists => {
            Err(Error::Write { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// An entry of a `Certificates` list that cannot be parsed.
#[derive(Debug, PartialEq, Eq)]
pub struct UnreadableCertificate {
    pub resolver: String,
    /// The certificate's id; empty if the entry has no name.
    pub id: String,
    pub reason: String,
}

/// Parses a file, and also returns the entries that are unreadable.
pub fn parse(bytes: &[u8]) -> Result<(Resolvers, Vec<UnreadableCertificate>), serde_json::Error> {
    let content = Content::parse(bytes)?;
    let has_top_level_certificates = content.0.get("Certificates").is_some_and(Value::is_array);
    if has_top_level_certificates || content.0.contains_key("DomainsCertificate") {
        let reason =
            "it is in Traefik 1 format, without resolvers: convert it to Traefik 2 format first";
        return Err(serde::de::Error::custom(reason));
    }
    Ok((content.resolvers(), content.unreadable_certificates()))
}

/// Replaces the entries of `resolvers`, and preserves the rest of the file. The file is not touched if it already has
/// this content, unless a crash has left it half written. Blocks until the file is on disk.
pub fn write(path: &Path, resolvers: &Resolvers) -> Result<(), Error> {
    let old = Content::read(path)?;
    let mut content = old.clone();
    for (name, stored) in resolvers {
        content.put(name, stored);
    }
    if content == old && in_place::leftover_safety_copy(path).is_none() {
        return Ok(());
    }
    let written = in_place::write(path, &content.to_bytes());
    written.map_err(|source| Error::Write { path: path.to_owned(), source })
}

/// Completes a write that a crash has interrupted, if there is one. It calls [`write()`] without any resolvers to
/// replace, which only reads the safety copy and stores that content in the file. Blocks.
pub fn repair(path: &Path) -> Result<(), Error> {
    if in_place::leftover_safety_copy(path).is_some() {
        write(path, &Resolvers::new())
    } else {
        Ok(())
    }
}

/// Exports all certificates of the inventory as an `acme.json`, in chunks, so that the file is never in memory as a
/// whole. `directories` maps each configured resolver to the ACME directory URL of its CA. The resolver's account at
/// that CA is included.
pub fn export_in_chunks(
    inventory: &Inventory,
    directories: &BTreeMap<String, String>,
) -> impl Iterator<Item = Vec<u8>> + Send + use<> {
    let resolvers = inventory.resolvers().into_iter().enumerate().map(|(index, name)| {
        // The format has room for one account, so take the account at the resolver's configured CA. For a resolver that
        // is not configured, take its first account.
        let mut accounts =
            inventory.state().accounts.iter().filter(|((owner, _), _)| *owner == name);
        let directory = directories.get(&name);
        let mut account = Value::Null;
        if let Some((_, found)) =
            accounts.find(|(_, candidate)| directory.is_none_or(|url| *url == candidate.directory))
        {
            put_account(&mut account, found);
        }

        // The first chunk opens the resolver's object, each certificate is one chunk, and the last one closes the
        // object.
        let certificates: Vec<Arc<Certificate>> =
            inventory.certificates_of_resolver(&name).cloned().collect();
        let head = format!(
            "{}\n  {}: {{\n    \"Account\": {account},\n    \"Certificates\": [",
            comma(index),
            Value::from(name)
        );
        let lines = certificates.into_iter().enumerate().map(|(index, certificate)| {
            let issued = certificate.issued();
            let mut entry = new_entry(&issued.names);
            set_certificate_and_key(&mut entry, &issued);
            format!("{}\n      {entry}", comma(index))
        });
        std::iter::once(head).chain(lines).chain(["\n    ]\n  }".to_owned()])
    });

    let resolvers: Vec<_> = resolvers.collect();
    let chunks = std::iter::once("{".to_owned()).chain(resolvers.into_iter().flatten());
    chunks.chain(["\n}\n".to_owned()]).map(String::into_bytes)
}

/// The separator before the element of a JSON list or object with this index.
fn comma(index: usize) -> &'static str {
    if index == 0 { "" } else { "," }
}

/// Splits a file into files that each have one resolver, with its account and at most `count` certificates.
pub fn split(bytes: &[u8], count: usize) -> Result<Vec<Vec<u8>>, serde_json::Error> {
    let mut files = Vec::new();
    for (name, stored) in Content::parse(bytes)?.0 {
        let certificates: Vec<&Value> = certificate_entries(&stored).collect();
        // A resolver without certificates still gets one file, for its account.
        let parts = certificates.chunks(count).chain(certificates.is_empty().then_some(&[][..]));
        for part in parts {
            files.push(serde_json::to_vec(
                &json!({ &name: { "Account": stored.get("Account"), "Certificates": part } }),
            )?);
        }
    }
    Ok(files)
}

/// The whole file, including unknown fields.
#[derive(Debug, Clone, Default, PartialEq)]
struct Content(Map<String, Value>);

impl Content {
    /// Reads the file. After an interrupted write, it reads the safety copy instead, because a mix of old and new
    /// content can be valid JSON. A valid file that was edited later takes precedence over the copy.
    fn read(path: &Path) -> Result<Self, Error> {
        let content = Self::read_file(path);
        let Some(copy) = in_place::leftover_safety_copy(path) else { return content };

        // There is a safety copy. Distrust the file if it is valid but was not edited after that write, or if it is
        // malformed. Any other error, such as wrong permissions, is returned.
        let is_suspect = match &content {
            Ok(_) => !in_place::was_edited_after_copy(path, &copy),
            Err(error) => matches!(error, Error::Format { .. }),
        };
        if !is_suspect {
            return content;
        }

        match Self::read_file(&copy) {
            Ok(copied) if !copied.0.is_empty() => Ok(copied),
            // The copy reads as empty because it has disappeared. So the write was only in progress, and has finished
            // by now.
            Ok(_) => Self::read_file(path),
            Err(error) => Err(error),
        }
    }

    /// Reads and parses one file. It is rejected if anyone but its owner has access.
    fn read_file(path: &Path) -> Result<Self, Error> {
        let read_error = |source| Error::Read { path: path.to_owned(), source };
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            file => file.map_err(read_error)?,
        };
        let mode = file.metadata().map_err(read_error)?.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(Error::TooOpen { path: path.to_owned(), mode });
        }

        let mut bytes = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut bytes).map_err(read_error)?;
        Self::parse(&bytes).map_err(|source| Error::Format { path: path.to_owned(), source })
    }

    fn parse(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        if bytes.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(bytes).map(Self)
    }

    /// Formats the file as Traefik does.
    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(&self.0).unwrap_or_default()
    }

    /// Extracts the accounts and certificates. As in Traefik, an empty certificate is ignored.
    fn resolvers(&self) -> Resolvers {
        let read_resolver = |(name, stored): (&String, &Value)| {
            let certificates = certificate_entries(stored)
                .filter_map(|entry| read_certificate(entry).ok())
                .collect();
            let provenance = certificate_entries(stored)
                .filter_map(|entry| Some((id(&names(entry)), Provenance::read(entry)?)))
                .collect();
            (
                name.clone(),
                ResolverContents {
                    account: read_account(&stored["Account"]),
                    certificates,
                    provenance,
                },
            )
        };
        self.0.iter().map(read_resolver).collect()
    }

    /// Lists the certificates that cannot be read.
    fn unreadable_certificates(&self) -> Vec<UnreadableCertificate> {
        let entries = self
            .0
            .iter()
            .flat_map(|(name, stored)| certificate_entries(stored).map(move |entry| (name, entry)));
        let unread = entries.filter_map(|(resolver, entry)| {
            let reason = read_certificate(entry).err()?;
            Some(UnreadableCertificate {
                resolver: resolver.clone(),
                id: id(&names(entry)),
                reason,
            })
        });
        unread.collect()
    }

    /// Replaces a resolver's account and certificates.
    fn put(&mut self, resolver: &str, stored: &ResolverContents) {
        let old = self.0.entry(resolver).or_insert_with(|| json!({}));
        if !old.is_object() {
            *old = json!({});
        }
        match &stored.account {
            Some(account) => put_account(&mut old["Account"], account),
            None => old["Account"] = Value::Null,
        }

        // An existing entry is updated rather than replaced, so that its unknown fields are preserved.
        let existing = certificate_entries(old).filter(|entry| entry.is_object());
        let existing: BTreeMap<String, &Value> =
            existing.map(|entry| (id(&names(entry)), entry)).collect();
        let to_entry = |issued: &Issued| {
            let mut entry = existing
                .get(&id(&issued.names))
                .map_or_else(|| new_entry(&issued.names), |entry| (*entry).clone());
            set_certificate_and_key(&mut entry, issued);
            stored
                .provenance
                .get(&id(&issued.names))
                .cloned()
                .unwrap_or_default()
                .write(&mut entry);
            entry
        };
        let certificates: Vec<Value> = stored.certificates.iter().map(to_entry).collect();

        // Go, and therefore Traefik, writes an empty list as `null`.
        old["Certificates"] =
            if certificates.is_empty() { Value::Null } else { certificates.into() };
        self.0.sort_keys();
    }
}

/// Parses a resolver's `Account` object. Returns `None` if it has no key or no URL.
fn read_account(account: &Value) -> Option<Account> {
    let key = account["PrivateKey"].as_str().filter(|key| !key.is_empty())?;
    let contact = account.pointer(CONTACT).and_then(Value::as_str);
    let contact = contact.and_then(|contact| contact.strip_prefix("mailto:"));
    let email = account["Email"].as_str().filter(|email| !email.is_empty());
    Some(Account {
        directory: String::new(),
        url: account.pointer(URL)?.as_str()?.to_owned(),
        email: email.or(contact).unwrap_or_default().to_owned(),
        key: key.to_owned().into(),
        next_key: None,
    })
}

/// Updates a resolver's `Account` object. Unknown fields are preserved, unless it is for another account.
fn put_account(old: &mut Value, account: &Account) {
    let is_p256 = is_p256_key(&account.key);
    let email = account.email.as_str();
    let key_type = if is_p256 { P256 } else { RSA };
    let is_same_account = old.pointer(URL).and_then(Value::as_str) == Some(&account.url);
    // Build a new object for a different account. Also do so if the email address of a P-256 account has changed,
    // because such an account has its address only inside `Registration`.
    if !is_same_account || (is_p256 && read_account(old).is_none_or(|old| old.email != email)) {
        let body = match email {
            "" => json!({ "status": "valid" }),
            email => json!({ "status": "valid", "contact": [format!("mailto:{email}")] }),
        };
        *old = json!({
            "Email": "",
            "Registration": { "body": body, "uri": account.url },
            "PrivateKey": "",
            "KeyType": key_type,
        });
    }

    // Traefik cannot read a P-256 key. An empty `Email` makes it ignore such an account, and register its own.
    old["Email"] = if is_p256 { "" } else { email }.into();
    old["PrivateKey"] = account.key.expose().into();
}

/// The entries of a resolver's `Certificates` list.
fn certificate_entries(stored: &Value) -> impl Iterator<Item = &Value> {
    stored["Certificates"].as_array().into_iter().flatten()
}

/// The names of a certificate's entry, with the main name first.
fn names(entry: &Value) -> Vec<String> {
    let domain = &entry["domain"];
    let others = domain["sans"].as_array().into_iter().flatten();
    let names = std::iter::once(&domain["main"]).chain(others).filter_map(Value::as_str);
    names.map(str::to_owned).collect()
}

/// A certificate's entry that has only its names so far.
fn new_entry(names: &[String]) -> Value {
    match names.split_first() {
        Some((main, [])) => json!({ "domain": { "main": main } }),
        Some((main, others)) => json!({ "domain": { "main": main, "sans": others } }),
        None => json!({ "domain": {} }),
    }
}

fn set_certificate_and_key(entry: &mut Value, issued: &Issued) {
    entry["certificate"] = BASE64_STANDARD.encode(&issued.chain).into();
    entry["key"] = BASE64_STANDARD.encode(issued.key.expose()).into();
    if entry.get("Store").is_none() {
        entry["Store"] = STORE.into();
    }
}

/// Parses a certificate's entry, or returns why it cannot be read.
fn read_certificate(entry: &Value) -> Result<Issued, String> {
    let text = |key: &str| match entry[key].as_str() {
        None | Some("") => Err(format!("the file has no `{key}` for it")),
        Some(encoded) => {
            let bytes = BASE64_STANDARD.decode(encoded).ok();
            let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
            text.ok_or_else(|| format!("its `{key}` is not PEM in base64"))
        }
    };
    let names = names(entry);
    if names.is_empty() {
        return Err("the file does not specify its domain".to_owned());
    }
    Ok(Issued { names, chain: text("certificate")?, key: text("key")?.into() })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::acme_store::AcmeStore as _;
    use crate::acme_store::testing::{self, Memory};

    /// As Traefik 3 writes it, with a key that no release has yet.
    const FILE: &str = r#"{
  "le": {
    "Account": {
      "Email": "a@example.com",
      "Registration": {
        "body": {
          "status": "valid",
          "contact": [
            "mailto:a@example.com"
          ]
        },
        "uri": "https://acme-v02.api.letsencrypt.org/acme/acct/1"
      },
      "PrivateKey": "a2V5",
      "KeyType": "4096",
      "Later": 1
    },
    "Certificates": [
      {
        "domain": {
          "main": "example.com",
          "sans": [
            "www.example.com"
          ]
        },
        "certificate": "Y2VydGlmaWNhdGU=",
        "key": "a2V5",
        "Store": "default"
      }
    ]
  }
}"#;

    #[test]
    fn what_traefik_has_written_is_read_and_written_alike() {
        let mut content = Content::parse(FILE.as_bytes()).unwrap();
        let stored = content.resolvers().remove("le").unwrap();
        assert_eq!(stored.account.as_ref().unwrap().email, "a@example.com");
        assert_eq!(stored.certificates[0].names, ["example.com", "www.example.com"]);
        assert_eq!(stored.certificates[0].chain, "certificate");
        content.put("le", &stored);
        assert_eq!(String::from_utf8(content.to_bytes()).unwrap(), FILE);
    }

    /// Traefik's: an account without `Email` counts as none, one whose key cannot be read as an error.
    #[test]
    fn an_account_that_traefik_could_not_use_has_no_email_there() {
        let key = instant_acme::Key::generate_pkcs8().unwrap().1;
        let account = |email: &str| Account {
            directory: String::new(),
            url: "https://acme.test/acct/2".to_owned(),
            email: email.to_owned(),
            key: BASE64_STANDARD.encode(key.secret_pkcs8_der()).into(),
            next_key: None,
        };
        let mut content = Content::parse(FILE.as_bytes()).unwrap();
        for email in ["b@example.com", "c@example.com", ""] {
            let account = Some(account(email));
            content.put(
                "le",
                &ResolverContents { account: account.clone(), ..ResolverContents::default() },
            );
            assert_eq!(content.0["le"]["Account"]["Email"], "");
            assert_eq!(content.0["le"]["Account"]["KeyType"], "P256");
            assert_eq!(content.resolvers()["le"].account, account);
        }
    }

    /// Without its file, a resolver would order again at each start, until it hit the CA's rate limit.
    #[test]
    fn a_missing_file_is_created_or_the_error_is_reported() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("new/directory/acme.json");
        create(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(read(&path).unwrap().is_empty());
        std::fs::write(&path, FILE).unwrap();
        create(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), FILE);
        let lost = create(&path.join("below-a-file.json")).unwrap_err();
        assert!(lost.to_string().starts_with("writing `"), "{lost}");
    }

    #[tokio::test]
    async fn an_export_can_be_split_and_imported() {
        let acme_store = Memory::new();
        let all = [("a", "1.test"), ("a", "2.test"), ("a", "3.test"), ("b\"", "4.test")];
        let all = all.map(|(resolver, name)| (resolver.to_owned(), testing::issued(&[name], 2080)));
        for (resolver, one) in &all {
            acme_store.add(resolver, &one.names[0], one).await;
        }
        let file: Vec<u8> =
            export_in_chunks(&acme_store.inventory(), &BTreeMap::new()).flatten().collect();
        let files = split(&file, 2).unwrap();
        let resolvers = files.iter().flat_map(|file| parse(file).unwrap().0);
        let read = resolvers
            .flat_map(|(name, it)| it.certificates.into_iter().map(move |one| (name.clone(), one)));
        assert_eq!((files.len(), read.collect::<Vec<_>>()), (3, all.to_vec()));
    }

    #[test]
    fn a_file_that_others_may_read_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("acme.json");
        assert_eq!(read(&path).unwrap(), Resolvers::new());
        let (resolvers, _) = parse(FILE.as_bytes()).unwrap();
        write(&path, &resolvers).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(read(&path).unwrap(), resolvers);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        let expected =
            format!("permissions 644 for {} are too open, please use 600", path.display());
        assert_eq!(read(&path).unwrap_err().to_string(), expected);
        assert_eq!(write(&path, &resolvers).unwrap_err().to_string(), expected);
    }

    /// A certificate with invalid base64 must not be skipped silently.
    #[test]
    fn what_cannot_be_read_is_named() {
        let file = FILE.replace("\"key\": \"a2V5\"", "\"key\": \"!\"");
        let (resolvers, unread) = parse(file.as_bytes()).unwrap();
        assert_eq!(resolvers["le"].certificates, []);
        let [UnreadableCertificate { resolver, id, reason }] = &unread[..] else {
            panic!("{unread:?}")
        };
        assert_eq!((&**resolver, &**reason), ("le", "its `key` is not PEM in base64"));
        assert!(id.starts_with("example.com+"), "{id}");
        let old = parse(br#"{"Account":{},"Certificates":[]}"#).unwrap_err();
        assert!(old.to_string().contains("Traefik 1"), "{old}");
    }

    /// Private keys could be read by others where a file of theirs was there before.
    #[test]
    fn a_new_file_is_for_its_owner_and_none_is_left_of_a_failure() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("export.json");
        std::fs::write(&path, "old").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert!(replace(&path, b"new").is_err());
        assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 1);
    }

    #[test]
    fn other_resolvers_and_a_link_stay() {
        let temporary = tempfile::tempdir().unwrap();
        let (link, target) = (temporary.path().join("acme.json"), temporary.path().join("target"));
        std::fs::write(&target, FILE).unwrap();
        std::fs::set_permissions(&target, std::fs::Permissions::from_mode(0o600)).unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();
        write(&link, &Resolvers::from([("another".to_owned(), ResolverContents::default())]))
            .unwrap();
        assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
        let text = std::fs::read_to_string(&target).unwrap();
        assert!(text.contains("\"another\"") && text.contains("\"Later\": 1"), "{text}");
    }

    /// A bind mount and a watch both hold on to the inode.
    #[test]
    fn a_reader_that_holds_the_file_sees_it_grow_and_shrink() {
        let temporary = tempfile::tempdir().unwrap();
        let (path, held) = (temporary.path().join("acme.json"), temporary.path().join("held"));
        create(&path).unwrap();
        std::fs::hard_link(&path, &held).unwrap();
        let (full, _) = parse(FILE.as_bytes()).unwrap();
        for resolvers in [full, Resolvers::from([("le".to_owned(), ResolverContents::default())])] {
            write(&path, &resolvers).unwrap();
            assert_eq!(read(&held).unwrap(), resolvers);
        }
        assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 2);
    }

    #[test]
    fn an_interrupted_write_is_completed_unless_the_file_was_edited_later() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("acme.json");
        let copy = temporary.path().join("acme.json.pending");
        let mixed = FILE.replace("Y2VydGlm", "AAAAAAAA");
        let repaired = |found: &str, hours_later: u64| {
            replace(&copy, FILE.as_bytes()).unwrap();
            replace(&path, found.as_bytes()).unwrap();
            let time = copy.metadata().unwrap().modified().unwrap();
            let time = time + std::time::Duration::from_hours(hours_later);
            File::open(&path).unwrap().set_modified(time).unwrap();
            repair(&path).unwrap();
            assert!(!copy.exists());
            std::fs::read_to_string(&path).unwrap()
        };
        assert_eq!(repaired(&mixed, 0), FILE);
        assert_eq!(repaired("{\"le\": {", 1), FILE);
        assert_eq!(repaired(&mixed, 1), mixed);
    }

    prop_compose! {
        fn some_issued()(
            names in vec("[a-z]{1,8}\\.test", 1..4),
            chain in ".{1,40}",
            key in ".{1,40}",
        ) -> Issued {
            Issued { names, chain, key: key.into() }
        }
    }

    proptest! {
        #[test]
        fn what_is_put_is_found_again(
            resolver in ".{0,12}",
            key in "[A-Za-z0-9+/]{1,40}",
            email in ".{0,20}",
            certificates in vec(some_issued(), 0..5),
        ) {
            let url = "https://acme.test/acct/2".to_owned();
            let account = Some(Account { next_key: None, directory: String::new(), url, email, key: key.into() });
            let stored = ResolverContents { account, certificates, ..ResolverContents::default() };
            let mut content = Content::parse(FILE.as_bytes()).unwrap();
            content.put(&resolver, &stored);
            let (again, _) = parse(&content.to_bytes()).unwrap();
            prop_assert_eq!(again.get(&resolver), Some(&stored));
        }

        #[test]
        fn nothing_in_a_file_makes_it_panic(bytes in vec(any::<u8>(), 0..200)) {
            drop(parse(&bytes));
        }
    }
}
