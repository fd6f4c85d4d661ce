//! Certificate revocation lists (RFC 5280, section 5), with the rule of Java: each certificate
//! below the trusted one needs a current list of its issuer that covers it and does not contain it.
//!
//! An issuer may divide its certificates among several lists. Each certificate then names a
//! *distribution point*, such as the URL of its list, and each list names the point that it serves
//! as its *scope*. A list *covers* the certificates in its scope, or all certificates of its issuer
//! if it has no scope. A certificate's absence from a list proves nothing unless the list covers
//! it.
//!
//! webpki, the validator of rustls, parses the lists and builds the *path* from the certificate of
//! the peer to a trusted one. It cannot match lists and certificates itself, because it only
//! receives *copies* of the certificates (see `normalize`). They lack most extensions, and have
//! *canonical* names: lower-case text instead of DER. Each copy contains its *original*.

use std::sync::OnceLock;
use std::time::Duration;

use rustls::pki_types::{SignatureVerificationAlgorithm as _, UnixTime};
use thiserror::Error;
use webpki::{Cert, CertRevocationList, OwnedCertRevocationList, VerifiedPath};

use super::asn1::{Element, InvalidDer, bits, elements, fields};
use super::certificate::{EncodedCertificate, Extension, distinguished_name, seconds_since_1970};
use super::normalize::{self, Algorithm, canonical_name};
use super::{pem, profile};

/// Java's tolerance at both ends of the period of a list.
const CLOCK_SKEW_S: u64 = 15 * 60;
/// Longest time between the warning about a list and its expiry.
const NOTICE_MAX_S: u64 = 30 * 24 * 3600;

/// Object identifier of the certificate extension that names the lists that cover it.
const DISTRIBUTION_POINTS: &str = "2.5.29.31";

// Tags of the fields of a distribution point.
const POINT_NAME: u8 = 0xa0;
const ONLY_USERS: u8 = 0x81;
const ONLY_AUTHORITIES: u8 = 0x82;

/// Tag inside the field `POINT_NAME`, if that has a list of complete names. Each structure numbers
/// its own tags, so the two values are equal.
const FULL_NAME: u8 = 0xa0;
/// Tag of a distinguished name in that list.
const DIRECTORY_NAME: u8 = 0xa4;

/// Reason why a file of revocation lists cannot be used.
#[derive(Debug, Error)]
pub enum ListError {
    #[error("the file holds no revocation list in PEM or DER")]
    Missing,
    #[error("a revocation list is damaged")]
    Damaged(#[from] InvalidDer),
    #[error(
        "a revocation list is invalid ({0}); supported are complete lists of version 2, with \
         extensions such as a CRL number"
    )]
    Invalid(webpki::Error),
}

/// The lists in the file of `ottla.ssl.crl.location`.
#[derive(Debug)]
pub struct RevocationLists(Vec<List>);

/// One revocation list.
#[derive(Debug)]
struct List {
    der: Vec<u8>,
    entries: CertRevocationList<'static>,

    /// Canonical name of the issuer.
    issuer: Vec<u8>,
    /// Name of the issuer for messages.
    shown_issuer: String,

    /// `None` if the list covers all certificates of its issuer.
    scope: Option<Scope>,
    /// Time at which the list was issued.
    this_update: UnixTime,
    /// Time at which the list expires.
    next_update: UnixTime,

    /// The public key of the issuer, once it has verified the signature of the list. Later
    /// handshakes only compare keys, because verifying the signature hashes the whole list.
    signer: OnceLock<Vec<u8>>,
}

/// The certificates that a list covers, from its extension "issuing distribution point".
///
/// webpki has already refused a list whose point lacks a full name, or which is limited to some
/// reasons for revocation, so these cases do not occur here.
#[derive(Debug)]
struct Scope {
    names: Vec<PointName>,
    /// The list covers no certificates of certificate authorities.
    only_users: bool,
    /// The list covers only certificates of certificate authorities.
    only_authorities: bool,
}

/// A name of a distribution point.
#[derive(Debug, PartialEq, Eq)]
struct PointName {
    /// The type of the name, such as a URI or a directory name.
    tag: u8,
    /// Directory names are canonical.
    content: Vec<u8>,
}

impl RevocationLists {
    /// Reads one list in DER, or any number in PEM.
    pub fn parse(file: &[u8]) -> Result<Self, ListError> {
        let text = String::from_utf8_lossy(file);
        let lists: Vec<_> = if text.contains("-----BEGIN ") {
            let sections = pem::sections(&text, "X509 CRL").ok_or(InvalidDer)?;
            sections.into_iter().map(|section| section.bytes).collect()
        } else {
            vec![file.to_vec()]
        };

        // True for an empty file, and for PEM without a list.
        if lists.iter().all(Vec::is_empty) {
            return Err(ListError::Missing);
        }

        let lists = lists
            .into_iter()
            .map(List::parse)
            .collect::<Result<_, _>>()?;
        Ok(Self(lists))
    }

    /// Returns a warning for each list that has expired or expires soon.
    pub fn warnings(&self, now_s: u64) -> Vec<String> {
        self.0
            .iter()
            .filter_map(|list| list.warning(now_s))
            .collect()
    }

    /// Checks all certificates of a path, except the trusted one.
    pub fn check(
        &self,
        path: &VerifiedPath<'_>,
        algorithms: &[Algorithm],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        // Walk from the peer's certificate towards the trusted one. Each certificate is checked
        // with the key of the next one, which is its issuer.
        let mut certificate: &Cert<'_> = path.end_entity();
        for issuer in path.intermediate_certificates() {
            // If the issuer may not sign lists, none of them counts, and the status of the
            // certificate is unknown.
            if may_sign_lists(issuer) != Ok(true) {
                return Err(webpki::Error::UnknownRevocationStatus);
            }

            let encoded = issuer.subject_public_key_info();
            let [key] = fields(&encoded).map_err(|_| webpki::Error::BadDer)?;
            self.check_one(certificate, key.content, algorithms, now)?;
            certificate = issuer;
        }

        let anchor_key = &path.anchor().subject_public_key_info;
        self.check_one(certificate, anchor_key, algorithms, now)
    }

    /// Checks that no list of the issuer contains the certificate, and that a current one covers
    /// it.
    fn check_one(
        &self,
        certificate: &Cert<'_>,
        issuer_key: &[u8],
        algorithms: &[Algorithm],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let copy = certificate.der();
        let original = normalize::original(&copy).map_err(|_| webpki::Error::BadDer)?;

        // Serial numbers are unique across all lists of an issuer, so an entry in any of them
        // revokes the certificate. To accept the certificate, a list must also cover it and be
        // current.
        let mut latest_next_update = None;
        for list in &self.0 {
            if list.issuer != certificate.issuer() {
                continue;
            }
            let is_genuine = list.verify_signer(issuer_key, algorithms);
            if !is_genuine {
                continue;
            }

            if list.entries.find_serial(certificate.serial())?.is_some() {
                return Err(webpki::Error::CertRevoked);
            }

            let has_begun = list.this_update.as_secs() <= now.as_secs() + CLOCK_SKEW_S;
            if has_begun && list.covers(&original) {
                latest_next_update = latest_next_update.max(Some(list.next_update));
            }
        }

        match latest_next_update {
            Some(next_update) if now.as_secs() <= next_update.as_secs() + CLOCK_SKEW_S => Ok(()),
            Some(next_update) => Err(webpki::Error::CrlExpired {
                time: now,
                next_update,
            }),
            None => Err(webpki::Error::UnknownRevocationStatus),
        }
    }
}

impl List {
    fn parse(der: Vec<u8>) -> Result<Self, ListError> {
        let entries = OwnedCertRevocationList::from_der(&der).map_err(ListError::Invalid)?;
        let entries = CertRevocationList::from(entries);
        let scope = entries
            .issuing_distribution_point()
            .map(Scope::parse)
            .transpose()?;

        let [list] = fields(&der)?;
        let [signed] = fields(list.content)?;
        let [_version, _algorithm, issuer, this_update, next_update] = fields(signed.content)?;

        Ok(Self {
            entries,
            issuer: canonical_name(issuer)?,
            shown_issuer: distinguished_name(issuer)?,
            scope,
            this_update: unix_time(this_update)?,
            next_update: unix_time(next_update)?,
            signer: OnceLock::new(),
            der,
        })
    }

    /// Returns whether the certificate is in the scope of this list. A certificate with damaged
    /// extensions is in no scope, so the error cannot get it accepted.
    fn covers(&self, certificate: &EncodedCertificate<'_>) -> bool {
        match &self.scope {
            Some(scope) => scope.covers(certificate).unwrap_or(false),
            None => true,
        }
    }

    /// Returns a warning if the list has expired or expires soon.
    fn warning(&self, now_s: u64) -> Option<String> {
        // Warn in the last quarter of the period, but at most 30 days ahead. Many lists are valid
        // for only a few days, so a fixed notice period would warn about new ones.
        let period_s = self
            .next_update
            .as_secs()
            .saturating_sub(self.this_update.as_secs());
        let notice_s = (period_s / 4).min(NOTICE_MAX_S);

        let state = match self.next_update.as_secs().saturating_sub(now_s) {
            0 => "has expired".to_owned(),
            left_s if left_s <= notice_s => format!("expires within {} h", left_s.div_ceil(3600)),
            _ => return None,
        };
        Some(format!(
            "a revocation list of {:?} {state}; certificates without a current list are refused \
             (ottla.ssl.crl.location)",
            self.shown_issuer
        ))
    }

    /// Returns whether `key` has signed the list, and remembers it as the signer if so.
    fn verify_signer(&self, key: &[u8], algorithms: &[Algorithm]) -> bool {
        if let Some(signer) = self.signer.get() {
            return signer == key;
        }

        let is_signed = self.is_signed_by(key, algorithms);
        if is_signed {
            self.signer.get_or_init(|| key.to_vec());
        }
        is_signed
    }

    /// Returns whether the signature is that of `key`, which consists of an algorithm and a bit
    /// string.
    fn is_signed_by(&self, key: &[u8], algorithms: &[Algorithm]) -> bool {
        let Ok([key_algorithm, key_bits]) = fields(key) else {
            return false;
        };
        let Ok(public_key) = bits(key_bits) else {
            return false;
        };

        algorithms
            .iter()
            .filter(|algorithm| *algorithm.public_key_alg_id() == *key_algorithm.content)
            .any(|algorithm| algorithm.verify_signed_der(public_key, &self.der).is_ok())
    }
}

impl Scope {
    fn parse(der: &[u8]) -> Result<Self, InvalidDer> {
        let [point] = fields(der)?;
        let parts = elements(point.content)?;

        let point_name = parts
            .iter()
            .find(|part| part.tag == POINT_NAME)
            .ok_or(InvalidDer)?;
        let is_set = |tag: u8| {
            parts
                .iter()
                .any(|part| part.tag == tag && part.content != [0])
        };

        Ok(Self {
            names: full_names(point_name)?,
            only_users: is_set(ONLY_USERS),
            only_authorities: is_set(ONLY_AUTHORITIES),
        })
    }

    fn covers(&self, certificate: &EncodedCertificate<'_>) -> Result<bool, InvalidDer> {
        let extensions = certificate.extensions()?;
        let is_excluded = if profile::is_authority(&extensions)? {
            self.only_users
        } else {
            self.only_authorities
        };

        let names = distribution_points(certificate, &extensions)?;
        Ok(!is_excluded && names.iter().any(|name| self.names.contains(name)))
    }
}

/// Returns the names of the distribution points at which the issuer publishes complete lists for a
/// certificate.
fn distribution_points(
    certificate: &EncodedCertificate<'_>,
    extensions: &[Extension<'_>],
) -> Result<Vec<PointName>, InvalidDer> {
    let Some(points) = profile::list(extensions, DISTRIBUTION_POINTS)? else {
        // The default distribution point has the name of the issuer (RFC 5280, section 6.3.3).
        return Ok(vec![PointName {
            tag: DIRECTORY_NAME,
            content: canonical_name(certificate.issuer)?,
        }]);
    };

    let mut names = Vec::new();
    for point in points {
        // Only points that consist of a name count. Further fields mean that another authority
        // issues the list, or that the list is limited to some reasons for revocation.
        if let [name] = elements(point.content)?.as_slice()
            && name.tag == POINT_NAME
        {
            names.extend(full_names(name)?);
        }
    }
    Ok(names)
}

/// Reads the key usage from the original of the certificate, because the copy lacks it.
fn may_sign_lists(issuer: &Cert<'_>) -> Result<bool, InvalidDer> {
    let copy = issuer.der();
    let original = normalize::original(&copy)?;
    profile::may_sign_lists(&original.extensions()?)
}

/// Returns the names of a distribution point, or none if its name is relative to the issuer.
fn full_names(point_name: &Element<'_>) -> Result<Vec<PointName>, InvalidDer> {
    let [choice] = fields(point_name.content)?;
    if choice.tag != FULL_NAME {
        return Ok(Vec::new());
    }

    let mut names = Vec::new();
    for name in elements(choice.content)? {
        let content = if name.tag == DIRECTORY_NAME {
            let [directory_name] = fields(name.content)?;
            canonical_name(directory_name)?
        } else {
            name.content.to_vec()
        };
        names.push(PointName {
            tag: name.tag,
            content,
        });
    }
    Ok(names)
}

fn unix_time(time: Element<'_>) -> Result<UnixTime, InvalidDer> {
    let seconds = seconds_since_1970(time).ok_or(InvalidDer)?;
    let seconds = u64::try_from(seconds).map_err(|_| InvalidDer)?;
    Ok(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
        CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope, DnType, IsCa, KeyIdMethod,
        KeyPair, KeyUsagePurpose, RevokedCertParams, date_time_ymd,
    };
    use rustls::CertificateError;

    use super::super::profile::Side;
    use super::super::store::Store;
    use super::super::trust::Trust;
    use super::*;

    /// A certificate with its private key.
    type Holder = CertifiedIssuer<'static, KeyPair>;

    /// In the year 2033.
    const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));

    fn issue(name: &str, serial: u64, issuer: Option<&Holder>) -> Holder {
        let usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
        ];
        issue_for(usages, name, serial, issuer)
    }

    fn issue_for(
        usages: Vec<KeyUsagePurpose>,
        name: &str,
        serial: u64,
        issuer: Option<&Holder>,
    ) -> Holder {
        let mut parameters = CertificateParams::default();
        parameters.key_usages = usages;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.serial_number = Some(serial.into());
        parameters.distinguished_name.push(DnType::CommonName, name);

        let key = KeyPair::generate().unwrap();
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(parameters, key, issuer).unwrap(),
            None => CertifiedIssuer::self_signed(parameters, key).unwrap(),
        }
    }

    /// Returns a list that revokes `serial`, and expires at the start of `expiry_year`.
    fn list(issuer: &Holder, serial: u64, expiry_year: i32) -> rcgen::CertificateRevocationList {
        let parameters = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(expiry_year, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: serial.into(),
                revocation_time: date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        parameters.signed_by(issuer).unwrap()
    }

    #[test]
    fn each_certificate_of_a_chain_needs_a_current_list_without_it() {
        let root = issue("Root", 1, None);
        let upper = issue("Upper", 2, Some(&root));
        let lower = issue("Lower", 3, Some(&upper));
        let client = issue("Client", 200, Some(&lower));
        let forger = issue("Lower", 3, None);

        let revoking = |issuer: &Holder, serial: u64| list(issuer, serial, 2040).pem().unwrap();
        let check = |lists: &[&str]| {
            let lists = RevocationLists::parse(lists.concat().as_bytes()).unwrap();
            let trust = Trust::new(&Store::trusted_from_pem(&root.pem()).unwrap(), true).unwrap();
            let chain = [&client, &lower, &upper].map(|holder| holder.der().clone());

            let trust = trust.with_revocation(Some(lists.into()));
            match trust.check_handshake(&chain, Side::Client, NOW) {
                Ok(()) => "accepted",
                Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)) => "revoked",
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::UnknownRevocationStatus,
                )) => "unknown",
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::ExpiredRevocationListContext { .. },
                )) => "expired",
                Err(other) => panic!("{other}"),
            }
        };

        // Each list has a serial number that another issuer has given to a certificate of the
        // chain.
        let of_root = revoking(&root, 200);
        let of_upper = revoking(&upper, 2);
        let of_lower = revoking(&lower, 3);
        assert_eq!(check(&[&of_root, &of_upper, &of_lower]), "accepted");

        let revokes_client = revoking(&lower, 200);
        let revokes_lower = revoking(&upper, 3);
        let revokes_upper = revoking(&root, 2);
        assert_eq!(
            check(&[&of_root, &of_upper, &of_lower, &revokes_client]),
            "revoked"
        );
        assert_eq!(check(&[&of_root, &revokes_lower, &of_lower]), "revoked");
        assert_eq!(check(&[&revokes_upper, &of_upper, &of_lower]), "revoked");

        let forged = revoking(&forger, 3);
        let expired = list(&lower, 3, 2030).pem().unwrap();
        assert_eq!(check(&[&of_upper, &of_lower]), "unknown");
        assert_eq!(check(&[&of_root, &of_upper, &forged]), "unknown");
        assert_eq!(check(&[&of_root, &of_upper, &expired]), "expired");
    }

    #[test]
    fn an_intermediate_authority_needs_the_key_usage_for_lists() {
        let root = issue("Root", 1, None);
        let intermediate = issue_for(Vec::new(), "Intermediate", 2, Some(&root));
        let client = issue("Client", 3, Some(&intermediate));
        let file = [&root, &intermediate].map(|issuer| list(issuer, 200, 2040).pem().unwrap());
        let lists = RevocationLists::parse(file.concat().as_bytes()).unwrap();
        let trust = Trust::new(&Store::trusted_from_pem(&root.pem()).unwrap(), true).unwrap();

        let chain = [&client, &intermediate].map(|holder| holder.der().clone());
        let trust = trust.with_revocation(Some(lists.into()));
        let checked = trust.check_handshake(&chain, Side::Client, NOW);

        assert_eq!(
            checked,
            Err(CertificateError::UnknownRevocationStatus.into())
        );
    }

    #[test]
    fn a_list_counts_only_within_its_scope_and_period() {
        let root = issue("Root", 1, None);
        let point = |name: &str| CrlDistributionPoint {
            uris: vec![format!("http://ca/{name}")],
        };
        let client = |points: &[&str]| {
            let mut parameters = CertificateParams::default();
            parameters.crl_distribution_points = points.iter().copied().map(point).collect();
            let certificate = parameters.signed_by(&KeyPair::generate().unwrap(), &root);
            certificate.unwrap().der().clone()
        };

        // Returns an empty list for the part of the certificates that names this distribution
        // point. The period is in minutes from now.
        let part = |name: &str, scope: Option<CrlScope>, period: [i64; 2]| {
            let [this_update, next_update] = period.map(|minutes| {
                let seconds = NOW.as_secs().checked_add_signed(minutes * 60).unwrap();
                date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds)
            });
            let parameters = CertificateRevocationListParams {
                this_update,
                next_update,
                crl_number: 1.into(),
                issuing_distribution_point: Some(CrlIssuingDistributionPoint {
                    distribution_point: point(name),
                    scope,
                }),
                revoked_certs: Vec::new(),
                key_identifier_method: KeyIdMethod::Sha256,
            };
            parameters.signed_by(&root).unwrap().pem().unwrap()
        };

        let accepts = |points: &[&str], file: &str| {
            let lists = RevocationLists::parse(file.as_bytes()).unwrap();
            let trust = Trust::new(&Store::trusted_from_pem(&root.pem()).unwrap(), true).unwrap();
            let trust = trust.with_revocation(Some(lists.into()));
            trust
                .check_handshake(&[client(points)], Side::Client, NOW)
                .is_ok()
        };

        let current = [-60, 60];
        let other = part("other", None, current);
        for (case, file, expected) in [
            ("own part", part("own", None, current), true),
            ("other part", other.clone(), false),
            (
                "own part expired",
                part("own", None, [-60, -16]) + &other,
                false,
            ),
            (
                "only users",
                part("own", Some(CrlScope::UserCertsOnly), current),
                true,
            ),
            (
                "only authorities",
                part("own", Some(CrlScope::CaCertsOnly), current),
                false,
            ),
            ("future", part("own", None, [16, 60]), false),
            ("clock is behind", part("own", None, [14, 60]), true),
            ("clock is ahead", part("own", None, [-60, -14]), true),
        ] {
            assert_eq!(accepts(&["own"], &file), expected, "{case}");
        }

        assert!(accepts(&["own", "other"], &other));
        assert!(!accepts(&[], &other));
    }

    #[test]
    fn lists_cause_a_warning_shortly_before_they_expire() {
        const START_OF_2021_S: u64 = 1_609_459_200;
        let lists = RevocationLists::parse(list(&issue("Root", 1, None), 2, 2021).der()).unwrap();
        let warning = |left_s: u64| lists.warnings(START_OF_2021_S - left_s).concat();

        assert_eq!(warning(NOTICE_MAX_S + 1), "");
        assert!(warning(7200).contains("expires within 2 h"));
        assert!(warning(0).contains("has expired"));
    }

    #[test]
    fn a_file_must_hold_a_list() {
        let root = issue("Root", 1, None);
        let list = list(&root, 2, 2040);
        RevocationLists::parse(list.der()).unwrap();

        for file in [
            b"",
            root.pem().as_bytes(),
            &list.der()[..50],
            &list.pem().unwrap().as_bytes()[..50],
        ] {
            assert!(RevocationLists::parse(file).is_err());
        }
    }
}
