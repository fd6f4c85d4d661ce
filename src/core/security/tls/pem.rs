//! PEM with Kafka's rules: sections may be anywhere in a text, and the text may be a single line,
//! as in `server.properties`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

/// A PEM section: the decoded content between `-----BEGIN label-----` and the end marker.
pub struct Section {
    pub label: String,
    pub bytes: Vec<u8>,
}

/// Returns the sections whose label ends with `label_suffix`, such as `CERTIFICATE`, or `None` if
/// one is invalid.
pub fn sections(text: &str, label_suffix: &str) -> Option<Vec<Section>> {
    let mut sections = Vec::new();
    let mut rest = text;

    // Only one dash of each marker is matched, and the others are trimmed, so that neither their
    // number nor line breaks matter.
    while let Some((_, section)) = rest.split_once("-BEGIN ") {
        let (label, section) = section.split_once('-')?;
        let (body, after) = section.trim_start_matches('-').split_once("-END ")?;

        let label = label.trim_end();
        if label.ends_with(label_suffix) {
            sections.push(Section {
                label: label.to_owned(),
                bytes: decode(body.trim_end_matches('-'))?,
            });
        }
        rest = after;
    }

    Some(sections)
}

/// Decodes the Base64 content of a section. Lines with a colon are headers and are skipped.
fn decode(body: &str) -> Option<Vec<u8>> {
    let lines = body.lines().filter(|line| !line.contains(':'));
    let digits: String = lines.flat_map(str::split_whitespace).collect();
    BASE64.decode(digits).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_sections_may_be_a_single_line() {
        let text = "Bag Attributes: x\n-----BEGIN CERTIFICATE-----\nAQ\nID\n-----END \
                    CERTIFICATE-----\n-----BEGIN RSA PRIVATE KEY-----\nProc-Type: \
                    4,ENCRYPTED\n\nBAUG\n-----END RSA PRIVATE KEY-----\n-----BEGIN TRUSTED \
                    CERTIFICATE----- BwgJ -----END TRUSTED CERTIFICATE-----";
        let bytes = |what: &str| -> Vec<Vec<u8>> {
            let found = sections(text, what).expect("whole sections");
            found.into_iter().map(|section| section.bytes).collect()
        };

        assert_eq!(bytes("CERTIFICATE"), [[1, 2, 3], [7, 8, 9]]);
        assert_eq!(bytes("PRIVATE KEY"), [[4, 5, 6]]);
        assert!(bytes("X").is_empty() && sections("", "X").is_some());
    }

    #[test]
    fn a_damaged_section_is_none() {
        for text in [
            "-----BEGIN X",
            "-----BEGIN X-----\nAQID\n",
            "-----BEGIN X-----\nA?ID\n-----END X-----",
        ] {
            assert!(sections(text, "X").is_none(), "{text}");
        }
    }
}
