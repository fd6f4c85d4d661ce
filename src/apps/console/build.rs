//! Embeds the files of `web/`: writes the list that `web_files.rs` includes, and a compressed copy
//! of each file.

use std::error::Error;
use std::hash::{DefaultHasher, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use flate2::Compression;
use flate2::write::GzEncoder;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=web");

    let web = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("web");
    let out = PathBuf::from(env::var("OUT_DIR")?);

    let mut paths = Vec::new();
    if web.is_dir() {
        collect_files(&web, &mut paths)?;
    }
    paths.sort();

    let mut list = String::from("&[\n");
    for (index, path) in paths.iter().enumerate() {
        let content = fs::read(path)?;
        let etag = etag(&content);
        let gzip = out.join(format!("{index}.gz"));
        fs::write(&gzip, compress(&content)?)?;

        let name = path.strip_prefix(&web)?;
        list.push_str(&format!(
            "File {{ path: {name:?}, etag: {etag:?}, plain: include_bytes!({path:?}), gzip: \
             include_bytes!({gzip:?}) }},\n"
        ));
    }

    list.push(']');

    Ok(fs::write(out.join("web_files.rs"), list)?)
}

fn compress(content: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(content)?;
    encoder.finish()
}

/// Returns the ETag of a file. It is weak, because it stands for both encodings.
fn etag(content: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(content);
    format!("W/\"{:016x}\"", hasher.finish())
}

/// Adds the paths of all files below a folder.
fn collect_files(folder: &Path, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_files(&path, paths)?;
        } else {
            paths.push(path);
        }
    }
    Ok(())
}
