//! What others who have the same authorities will make of a chain of certificates.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::CertificateError::{Expired, ExpiredContext};
use rustls::Error::InvalidCertificate;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use crate::node_name;

/// A certificate, followed by those between it and its authority. It is never empty.
pub(crate) type Chain = [CertificateDer<'static>];

/// Returns the cryptography.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the others need more than a C compiler")]
    Arc::new(ring::default_provider())
}

/// Returns why the chain would be refused now as that of a client.
pub(crate) fn refusal_as_client(
    chain: &Chain,
    authorities: &Arc<RootCertStore>,
) -> Option<rustls::Error> {
    refusal_at(chain, authorities, UnixTime::now())
}

fn refusal_at(
    chain: &Chain,
    authorities: &Arc<RootCertStore>,
    time: UnixTime,
) -> Option<rustls::Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider());
    verifier.build().ok()?.verify_client_cert(&chain[0], &chain[1..], time).err()
}

/// Returns when a chain ends: with its first certificate, or with one between that it needs.
pub(crate) fn end_of_chain(chain: &Chain, authorities: &Arc<RootCertStore>) -> Option<SystemTime> {
    // The chain of another authority cannot be judged here.
    let is_signed = |certificate: &CertificateDer<'_>| {
        let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return false };
        authorities.roots.iter().any(|root| parsed.issuer().as_raw().ends_with(&root.subject))
    };
    let is_needed = |end: &SystemTime| {
        // The first one may have been signed after that end.
        let after = start_of(&chain[0]).unwrap_or(*end).max(*end + Duration::from_secs(1));
        let after = after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let refusal = refusal_at(chain, authorities, UnixTime::since_unix_epoch(after));
        chain.iter().any(is_signed)
            && matches!(refusal, Some(InvalidCertificate(Expired | ExpiredContext { .. })))
    };
    chain[1..].iter().filter_map(end_of).filter(is_needed).chain(end_of(&chain[0])).min()
}

/// The same for a node, which is a server and a client.
pub(crate) fn refusal_as_node(
    chain: &Chain,
    authorities: &Arc<RootCertStore>,
) -> Option<rustls::Error> {
    let verifier = WebPkiServerVerifier::builder_with_provider(authorities.clone(), provider());
    let (verifier, now) = (verifier.build().ok()?, UnixTime::now());
    let as_server = verifier.verify_server_cert(&chain[0], &chain[1..], &node_name(), &[], now);
    as_server.err().or_else(|| refusal_as_client(chain, authorities))
}

/// Returns when the last authority ends that accepts a node's chain; if none does, the last of all.
pub(crate) fn end_of_authority(chain: &Chain, all: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let accepts = |authority: &&CertificateDer<'_>| {
        let mut alone = RootCertStore::empty();
        alone.add((*authority).clone()).is_ok() && refusal_as_node(chain, &alone.into()).is_none()
    };
    let of_chain = all.iter().filter(accepts).filter_map(end_of).max();
    of_chain.or_else(|| all.iter().filter_map(end_of).max())
}

/// Returns when a certificate begins.
pub(crate) fn start_of(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    time_of(parse_x509_certificate(certificate).ok()?.1.validity().not_before)
}

/// Returns when a certificate ends.
pub(crate) fn end_of(certificate: &CertificateDer<'_>) -> Option<SystemTime> {
    time_of(parse_x509_certificate(certificate).ok()?.1.validity().not_after)
}

fn time_of(time: ASN1Time) -> Option<SystemTime> {
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().ok()?))
}
