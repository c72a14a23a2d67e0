//! `certs show`: prints the contents of certificates and CRLs.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::SystemTime;

use serde::Serialize;

use super::contents::Contents;
use super::crl::CrlDescription;
use crate::certificate::Description;
use crate::failure::{Failure, verdict};
use crate::report::{WIDTH, json, wrap};

#[derive(Serialize)]
struct Shown {
    file: String,
    certificates: Vec<Description>,
    crls: Vec<CrlDescription>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

pub(super) fn run(files: &[PathBuf], as_json: bool) -> Result<(), Failure> {
    let now = SystemTime::now();
    let shown: Vec<_> = files.iter().map(|path| look(&Contents::read(path), now)).collect();
    let out = &mut io::stdout().lock();
    let printed = match as_json {
        true => json(out, &shown),
        false => shown.iter().enumerate().try_for_each(|(n, file)| {
            if n > 0 {
                writeln!(out)?;
            }
            print(out, file)
        }),
    };
    verdict(printed, shown.iter().all(|file| file.problem.is_none()))
}

fn look(file: &Contents, now: SystemTime) -> Shown {
    let mut certificates = Vec::new();
    let mut problem = file.problem.clone();
    for (position, der) in (1..).zip(&file.certificates) {
        match Description::of(der, now) {
            Ok(description) => certificates.push(description),
            Err(error) => {
                problem.get_or_insert(format!("certificate {position} is malformed: {error}"));
            }
        }
    }
    let crls: Vec<_> = file.crls.iter().filter_map(|der| CrlDescription::of(der)).collect();
    if crls.len() < file.crls.len() {
        problem.get_or_insert("has a malformed CRL".into());
    }
    if file.certificates.is_empty() && file.crls.is_empty() {
        problem = Some(file.instead("CERTIFICATE"));
    }
    Shown { file: file.name(), certificates, crls, problem }
}

fn print(out: &mut impl Write, file: &Shown) -> io::Result<()> {
    let many = file.certificates.len() > 1;
    for (position, certificate) in (1..).zip(&file.certificates) {
        if position > 1 {
            writeln!(out)?;
        }
        match many {
            true => writeln!(out, "{}, certificate {position}", file.file)?,
            false => writeln!(out, "{}", file.file)?,
        }
        certificate.print(out)?;
    }
    for (position, crl) in (1..).zip(&file.crls) {
        if position > 1 || !file.certificates.is_empty() {
            writeln!(out)?;
        }
        writeln!(out, "{}, CRL {position}", file.file)?;
        crl.print(out)?;
    }
    match &file.problem {
        Some(problem) => {
            writeln!(out, "{}", wrap(&format!("{} {problem}", file.file), WIDTH - 2).join("\n  "))
        }
        None => Ok(()),
    }
}
