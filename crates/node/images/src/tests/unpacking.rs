//! Tests for layer unpacking, including malicious archives.

use std::{
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::Path,
};

use super::builder::*;
use crate::{
    Error,
    layers::unpack::{UnpackMode, unpack},
    limits::UnpackLimits,
};

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn unpack_to_temp(
    entries: &[LayerEntry],
    limits: UnpackLimits,
) -> (tempfile::TempDir, Result<crate::layers::unpack::UnpackSummary, Error>) {
    // Nest the layer root two levels deep so that an escape is observable.
    let outer = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(outer.path().join("a/fs")).unwrap();
    let result = unpack(
        &layer(entries)[..],
        &outer.path().join("a/fs"),
        UnpackMode::Layer,
        &[],
        limits,
        None,
    );
    (outer, result)
}

fn is_opaque(path: &Path) -> bool {
    let name = if is_root() { "trusted.overlay.opaque" } else { "user.overlay.opaque" };
    let mut value = [0u8; 8];
    matches!(rustix::fs::lgetxattr(path, name, &mut value[..]), Ok(1)) && value[0] == b'y'
}

fn is_whiteout(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|m| m.file_type().is_char_device() && m.rdev() == 0)
}

#[test]
fn a_pipe_has_its_owner_and_mode() {
    let (outer, result) = unpack_to_temp(
        &[LayerEntry { kind: tar::EntryType::Fifo, mode: 0o622, uid: 7, ..file("pipe", "") }],
        UnpackLimits::default(),
    );
    result.unwrap();
    let pipe = outer.path().join("a/fs/pipe").metadata().unwrap();
    assert!(
        pipe.file_type().is_fifo()
            && pipe.mode() & 0o777 == 0o622
            && (pipe.uid() == 7 || !is_root()),
        "{pipe:?}"
    );
}

#[test]
fn files_links_modes_and_attributes() {
    let mut setuid = file("usr/bin/su", "x");
    setuid.mode = 0o4755;
    setuid.uid = 7;
    setuid.xattrs = vec![
        ("user.binary".into(), b"1\n2".to_vec()),
        ("user.note".into(), b"hello".to_vec()),
        ("trusted.overlay.redirect".into(), b"/etc".to_vec()),
    ];
    let mut sticky = directory("tmp/");
    sticky.mode = 0o1777;
    let (outer, result) = unpack_to_temp(
        &[
            directory("./"),
            symlink("bin", "usr/bin"),
            setuid,
            LayerEntry { mode: 0o4755, uid: 7, ..hard_link("usr/bin/sudo", "usr/bin/su") },
            file("bin/through-link", "y"),
            symlink("absolute", "/etc/passwd"),
            sticky,
            device("dev/null"),
            file("twice", "first"),
            file("twice", "second"),
        ],
        UnpackLimits::default(),
    );
    assert_eq!(result.unwrap().skipped_devices, 1);
    let root = outer.path().join("a/fs");
    let su = root.join("usr/bin/su").metadata().unwrap();
    assert_eq!(su.permissions().mode() & 0o7777, 0o4755);
    assert_eq!(su.mtime(), 1_000_000_000);
    assert_eq!(su.ino(), root.join("usr/bin/sudo").metadata().unwrap().ino());
    if is_root() {
        assert_eq!((su.uid(), su.gid()), (7, 7));
    }
    let mut value = [0u8; 16];
    assert_eq!(rustix::fs::getxattr(root.join("usr/bin/su"), "user.note", &mut value[..]), Ok(5));
    assert!(
        rustix::fs::getxattr(root.join("usr/bin/su"), "trusted.overlay.redirect", &mut value[..])
            .is_err()
    );
    assert_eq!(std::fs::read_to_string(root.join("usr/bin/through-link")).unwrap(), "y");
    assert_eq!(std::fs::read_link(root.join("absolute")).unwrap(), Path::new("/etc/passwd"));
    assert_eq!(root.join("tmp").metadata().unwrap().permissions().mode() & 0o7777, 0o1777);
    assert_eq!(std::fs::read_to_string(root.join("twice")).unwrap(), "second");
    assert!(!root.join("dev/null").exists());
}

#[test]
fn converts_whiteouts_for_overlayfs() {
    let (outer, result) = unpack_to_temp(
        &[
            file("etc/.wh.gone", ""),
            file("opaque/.wh..wh..opq", ""),
            file("opaque/new", "n"),
            // Names that this layer both whites out and contains, in either order.
            file("kept", "k"),
            file(".wh.kept", ""),
            file(".wh.again", ""),
            directory("again"),
            file(".wh.file", ""),
            file("file", "f"),
            directory("here"),
            file(".wh.here", ""),
            file(".wh..wh.plnk", ""),
        ],
        UnpackLimits::default(),
    );
    result.unwrap();
    let root = outer.path().join("a/fs");
    assert!(is_whiteout(&root.join("etc/gone")));
    assert!(is_opaque(&root.join("opaque")) && root.join("opaque/new").is_file());
    assert_eq!(std::fs::read_to_string(root.join("kept")).unwrap(), "k");
    assert!(root.join("again").is_dir() && is_opaque(&root.join("again")));
    assert_eq!(std::fs::read_to_string(root.join("file")).unwrap(), "f");
    assert!(is_opaque(&root.join("here")));
    assert!(!is_opaque(&root.join("etc")));
    assert!(!root.join(".wh.plnk").exists());
}

#[test]
fn rejects_malicious_layers() {
    let many: Vec<LayerEntry> = (0..20).map(|n| file(&format!("f{n}"), "")).collect();
    let cases: Vec<(&str, Vec<LayerEntry>, &str)> = vec![
        ("hard link with dot dot", vec![hard_link("h", "../secret")], "not in the same layer"),
        ("absolute hard link", vec![hard_link("h", "/etc/passwd")], "not in the same layer"),
        (
            "hard link through a link",
            vec![symlink("l", "../.."), hard_link("h", "l/secret")],
            "not in the same layer",
        ),
        ("hard link to nothing", vec![hard_link("h", "nothing")], "not in the same layer"),
        ("hard link to a directory", vec![directory("d"), hard_link("h", "d")], "a directory"),
        ("whiteout of dot dot", vec![file("d/.wh...", "")], "invalid whiteout"),
        ("whiteout of nothing", vec![file("d/.wh.", "")], "invalid whiteout"),
        ("loop", vec![symlink("l", "l"), file("l/x", "")], "loop"),
        ("loop through a missing directory", vec![symlink("l", "m/../l"), file("l/x", "")], "loop"),
        ("below a file", vec![file("f", ""), file("f/x", "")], "not a directory"),
        ("too many entries", many, "more than 10 entries"),
        ("too many directories", vec![file("1/2/3/4/5/6/7/8/9/10/f", "")], "more than 10 entries"),
        ("too many bytes", vec![file("big", &"x".repeat(100_000))], "more than 65536 bytes"),
    ];
    for (name, entries, expected) in cases {
        let (outer, result) = unpack_to_temp(&entries, UnpackLimits { bytes: 65536, entries: 10 });
        std::fs::write(outer.path().join("secret"), "s").unwrap();
        let message = result.map(|_| ()).unwrap_err().to_string();
        assert!(message.contains(expected), "{name}: {message}");
        assert!(
            !outer.path().join("evil").exists() && !Path::new("/tmp/evil").exists(),
            "{name} escaped"
        );
        assert!(!is_opaque(outer.path()), "{name} marked a directory outside");
        assert_eq!(
            outer.path().join("secret").metadata().unwrap().nlink(),
            1,
            "{name} linked a file outside"
        );
    }
}

#[test]
fn paths_and_links_resolve_inside_root() {
    let (outer, result) = unpack_to_temp(
        &[
            file("/evil", "absolute"),
            hard_link("again", "/evil"),
            file("a/../b/x", "dots"),
            symlink("up", "../.."),
            file("up/above", "relative link"),
            directory("up/directory"),
            file("up/.wh.deleted", ""),
            // Missing symlink targets are created, as in containerd.
            symlink("var/run", "/run-of-the-layer/inner"),
            file("var/run/x", "absolute link"),
            symlink("var/lib", "../lib"),
            file("var/lib/sub/x", "missing"),
            // A file replaces a non-empty directory.
            file("full/of/files", ""),
            file("full", "file"),
        ],
        UnpackLimits::default(),
    );
    result.unwrap();
    let root = outer.path().join("a/fs");
    for (path, content) in [
        ("evil", "absolute"),
        ("again", "absolute"),
        ("b/x", "dots"),
        ("above", "relative link"),
        ("run-of-the-layer/inner/x", "absolute link"),
        ("lib/sub/x", "missing"),
        ("full", "file"),
    ] {
        assert_eq!(std::fs::read_to_string(root.join(path)).unwrap(), content, "{path}");
    }
    assert!(root.join("directory").is_dir() && is_whiteout(&root.join("deleted")));
    for outside in [outer.path(), &outer.path().join("a")] {
        assert_eq!(std::fs::read_dir(outside).unwrap().count(), 1, "{}", outside.display());
    }
    assert!(!Path::new("/evil").exists() && !Path::new("/run-of-the-layer").exists());
}

#[test]
fn implicit_directories_inherit_attributes() {
    let explicit_dir =
        |path: &str, mode: u32, uid: u64| LayerEntry { mode, uid, ..directory(path) };
    let mut data = explicit_dir("data", 0o777, 7);
    data.xattrs = vec![("user.note".into(), b"hello".to_vec())];
    let lowest = [
        explicit_dir("tmp", 0o1777, 0),
        data,
        explicit_dir("data/in", 0o700, 7),
        explicit_dir("gone", 0o777, 0),
        explicit_dir("new", 0o777, 0),
    ];
    let (first, result) = unpack_to_temp(&lowest, UnpackLimits::default());
    assert!(!result.unwrap().depends_on_lower);
    // This layer shadows entries of the first.
    let (second, result) = unpack_to_temp(
        &[file(".wh.gone", ""), explicit_dir("new", 0o750, 0)],
        UnpackLimits::default(),
    );
    assert!(!result.unwrap().depends_on_lower);
    let lower = [first.path().join("a/fs"), second.path().join("a/fs")];
    let upper = layer(&[
        file("tmp/foo", "x"),
        file("data/in/.wh.old", ""),
        file("gone/x", ""),
        file("new/x", ""),
        file("none/x", ""),
    ]);
    let target = tempfile::tempdir().unwrap();
    let unpacked =
        unpack(&upper[..], target.path(), UnpackMode::Layer, &lower, UnpackLimits::default(), None)
            .unwrap();
    assert!(unpacked.depends_on_lower);
    for (path, mode, uid) in [
        ("tmp", 0o1777, 0),
        ("data", 0o777, 7),
        ("data/in", 0o700, 7),
        ("gone", 0o755, 0),
        ("new", 0o750, 0),
        ("none", 0o755, 0),
    ] {
        let metadata = target.path().join(path).metadata().unwrap();
        assert_eq!(metadata.permissions().mode() & 0o7777, mode, "{path}");
        if is_root() {
            assert_eq!((metadata.uid(), metadata.gid()), (uid, uid), "{path}");
        }
    }
    let mut value = [0u8; 16];
    assert_eq!(
        rustix::fs::getxattr(target.path().join("data"), "user.note", &mut value[..]),
        Ok(5)
    );
}

/// Builds a 3 MiB sparse file with `hello` at offset 1 MiB, in GNU tar's PAX or native format.
fn sparse_archive(pax: bool, major: &str) -> Vec<u8> {
    const SIZE: u64 = 3 << 20;
    let mut builder = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(if pax { tar::EntryType::Regular } else { tar::EntryType::GNUSparse });
    let mut data = Vec::new();
    let name = if pax { "d/GNUSparseFile.1/f" } else { "d/f" };
    if pax {
        let size = SIZE.to_string();
        let records =
            [("major", major), ("minor", "0"), ("name", "d/f"), ("realsize", size.as_str())];
        let records = records.map(|(key, value)| (format!("GNU.sparse.{key}"), value));
        builder
            .append_pax_extensions(
                records.iter().map(|(key, value)| (key.as_str(), value.as_bytes())),
            )
            .unwrap();
        data = format!("2\n{}\n5\n{SIZE}\n0\n", 1 << 20).into_bytes();
        data.resize(512, 0);
    } else {
        let gnu = header.as_gnu_mut().unwrap();
        gnu.set_real_size(SIZE);
        for (part, (offset, length)) in gnu.sparse.iter_mut().zip([(1 << 20, 5), (SIZE, 0)]) {
            part.set_offset(offset);
            part.set_length(length);
        }
    }
    data.extend(b"hello");
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(data.len() as u64);
    header.set_cksum();
    builder.append(&header, &data[..]).unwrap();
    builder.into_inner().unwrap()
}

#[test]
fn holes_are_preserved_and_count_towards_limit() {
    for pax in [true, false] {
        let target = tempfile::tempdir().unwrap();
        let archive = sparse_archive(pax, "1");
        unpack(&archive[..], target.path(), UnpackMode::Layer, &[], UnpackLimits::default(), None)
            .unwrap();
        let path = target.path().join("d/f");
        let mut expected = vec![0; 3 << 20];
        expected[1 << 20..][..5].copy_from_slice(b"hello");
        assert!(std::fs::read(&path).unwrap() == expected, "pax: {pax}");
        assert!(path.metadata().unwrap().blocks() * 512 < 1 << 20, "pax: {pax}");
        assert_eq!(std::fs::read_dir(target.path().join("d")).unwrap().count(), 1, "pax: {pax}");
        let target = tempfile::tempdir().unwrap();
        let limits = UnpackLimits { bytes: 1 << 20, entries: 10 };
        let error = unpack(&archive[..], target.path(), UnpackMode::Layer, &[], limits, None)
            .unwrap_err()
            .to_string();
        assert!(error.contains("more than 1048576 bytes"), "pax: {pax}: {error}");
    }
    let target = tempfile::tempdir().unwrap();
    let error = unpack(
        &sparse_archive(true, "2")[..],
        target.path(),
        UnpackMode::Layer,
        &[],
        UnpackLimits::default(),
        None,
    )
    .unwrap_err()
    .to_string();
    assert!(error.contains("d/GNUSparseFile.1/f") && error.contains("not supported"), "{error}");
}

#[test]
fn a_final_link_is_replaced_and_not_written_through() {
    let outer = tempfile::tempdir().unwrap();
    let victim = outer.path().join("victim");
    std::fs::write(&victim, "untouched").unwrap();
    let root = outer.path().join("fs");
    std::fs::create_dir(&root).unwrap();
    let bytes = layer(&[symlink("l", victim.to_str().unwrap()), file("l", "evil")]);
    unpack(&bytes[..], &root, UnpackMode::Layer, &[], UnpackLimits::default(), None).unwrap();
    assert_eq!(std::fs::read_to_string(&victim).unwrap(), "untouched");
    assert_eq!(std::fs::read_to_string(root.join("l")).unwrap(), "evil");
}

#[test]
fn damaged_archives_are_an_error() {
    let archive = layer(&[file("f", &"x".repeat(5000))]);
    for (name, bytes) in [
        ("cut", &archive[..2000]),
        ("no tar", &b"this is not a tar archive, but it is long enough".repeat(40)[..]),
    ] {
        let target = tempfile::tempdir().unwrap();
        let error =
            unpack(bytes, target.path(), UnpackMode::Layer, &[], UnpackLimits::default(), None)
                .unwrap_err();
        assert!(matches!(error, Error::Invalid(_)), "{name}: {error}");
    }
}

#[test]
fn header_limit_applies_to_names_but_not_content() {
    use std::io::Read;
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::GNULongName);
    header.set_size(1 << 30);
    header.set_cksum();
    let target = tempfile::tempdir().unwrap();
    let archive = header.as_bytes().chain(std::io::repeat(b'a'));
    let error =
        unpack(archive, target.path(), UnpackMode::Layer, &[], UnpackLimits::default(), None)
            .unwrap_err()
            .to_string();
    assert!(error.contains("bytes of names and attributes"), "{error}");
    // A whiteout's unread content must not count as header bytes.
    let large = "x".repeat(crate::limits::MAX_ENTRY_HEADER_BYTES as usize + 1);
    unpack_to_temp(
        &[file("large", &large), file(".wh.gone", &large), file("last", "x")],
        UnpackLimits::default(),
    )
    .1
    .unwrap();
}

#[test]
fn accepts_archives_that_go_accepts() {
    let unpack_and_read = |mut bytes: &[u8]| {
        let target = tempfile::tempdir().unwrap();
        unpack(&mut bytes, target.path(), UnpackMode::Layer, &[], UnpackLimits::default(), None)
            .ok()?;
        assert!(bytes.is_empty(), "a diff ID covers the whole stream");
        std::fs::read_to_string(target.path().join("a/b")).ok()
    };
    let mut blank = tar::Header::new_gnu();
    blank.set_path("a").unwrap();
    blank.set_entry_type(tar::EntryType::Directory);
    blank.set_mode(0o755);
    blank.set_cksum();
    let archive = layer(&[file("a/b", "text")]);
    assert_eq!(
        unpack_and_read(&[&blank.as_bytes()[..], &archive].concat()).as_deref(),
        Some("text"),
        "blank size and owner"
    );
    blank.set_size(1024);
    blank.set_cksum();
    assert_eq!(
        unpack_and_read(&[&blank.as_bytes()[..], &archive].concat()).as_deref(),
        Some("text"),
        "a size without content"
    );
    assert_eq!(unpack_and_read(&archive[..516]).as_deref(), Some("text"), "no padding");
    assert_eq!(unpack_and_read(&archive[..515]), None, "a byte is missing");
}

#[test]
#[ignore = "requires root"]
fn unusual_entries_are_unpacked_as_by_containerd() {
    let (outer, result) = unpack_to_temp(
        &[
            file("../above", "1"),
            file("d/../../../higher", "2"),
            file("old-style/", ""),
            LayerEntry { uid: u32::MAX.into(), ..file("old-style/program", "3") },
            LayerEntry { mode: 0o755, ..hard_link("link", "old-style/program") },
            LayerEntry { major: 0, ..device("deleted") },
        ],
        UnpackLimits::default(),
    );
    result.unwrap();
    let root = outer.path().join("a/fs");
    assert!(
        root.join("above").is_file()
            && root.join("higher").is_file()
            && is_whiteout(&root.join("deleted"))
    );
    assert!(!outer.path().join("a/above").exists() && !outer.path().join("higher").exists());
    assert_eq!(root.join("old-style/program").metadata().unwrap().mode() & 0o777, 0o755);
}

#[test]
fn pax_archives_of_gnu_tar_keep_holes_acls_and_newlines() {
    use std::os::unix::fs::FileExt;
    let source = tempfile::tempdir().unwrap();
    let name = format!("{}\nx", "long".repeat(30));
    let original = std::fs::File::create(source.path().join(&name)).unwrap();
    original.write_all_at(b"hello", 1 << 20).unwrap();
    // Grants read access to UID 10, which is a newline.
    let acl = hex::decode(
        "0200000001000600ffffffff020004000a00000004000000ffffffff10000400ffffffff20000000ffffffff",
    )
    .unwrap();
    let attributes = [("user.binary", &b"1\n\n2"[..]), ("system.posix_acl_access", &acl)];
    for (attribute, value) in attributes {
        rustix::fs::fsetxattr(&original, attribute, value, rustix::fs::XattrFlags::empty())
            .unwrap();
    }
    for version in ["0.0", "0.1", "1.0"] {
        let arguments = [
            "-cS",
            "--format=pax",
            "--xattrs",
            "--xattrs-include=*",
            "--sparse-version",
            version,
            ".",
        ];
        let archive = std::process::Command::new("tar")
            .args(arguments)
            .current_dir(&source)
            .output()
            .unwrap()
            .stdout;
        let target = tempfile::tempdir().unwrap();
        let mut rest = &archive[..];
        unpack(&mut rest, target.path(), UnpackMode::Layer, &[], UnpackLimits::default(), None)
            .unwrap();
        assert!(rest.is_empty());
        let path = target.path().join(&name);
        assert_eq!(&std::fs::read(&path).unwrap()[1 << 20..], b"hello", "{version}");
        for (attribute, expected) in attributes {
            let mut value = [0; 64];
            let length = rustix::fs::getxattr(&path, attribute, &mut value[..]).unwrap();
            assert_eq!(&value[..length], expected, "{version} {attribute}");
        }
    }
}
