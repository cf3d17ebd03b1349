//! Which process has the other end of a connection on this machine. Only Linux tells; elsewhere
//! the forwarded calls of a node count as a client's.
//!
//! The kernel is asked for one socket, as `sock_diag(7)` describes. To read `/proc/net/tcp` takes
//! time for every socket of the machine: the proxies fall behind, callers give up and connect
//! again, and the table grows until nothing passes.

use std::io::Read;
use std::net::{SocketAddr, SocketAddrV4, TcpStream};
use std::path::PathBuf;

use socket2::Type;

const AF_INET: u8 = 2;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// Size of a `nlmsghdr` and an `inet_diag_req_v2`.
const QUESTION_BYTES: u32 = 16 + 56;

/// Offset of the inode in the answer: a `nlmsghdr` and an `inet_diag_msg`.
const INODE_AT: usize = 16 + 68;

/// One end of a connection, as the open files of a process name it.
pub(super) struct Socket(PathBuf);

impl Socket {
    pub(super) fn at_other_end(stream: &TcpStream) -> Option<Socket> {
        let ends = (stream.peer_addr().ok()?, stream.local_addr().ok()?);
        let (SocketAddr::V4(from), SocketAddr::V4(to)) = ends else { return None };
        if !cfg!(target_os = "linux") {
            return None;
        }
        let kernel =
            socket2::Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()));
        let (mut kernel, mut answer) = (kernel.ok()?, [0; 1024]);
        kernel.send(&question(from, to)).ok()?;
        let len = kernel.read(&mut answer).ok()?;
        let inode = u32::from_ne_bytes(*answer[..len].get(INODE_AT..)?.first_chunk()?);
        // A socket that its process has closed lingers without an inode.
        let is_open = answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && inode != 0;
        is_open.then(|| Socket(format!("socket:[{inode}]").into()))
    }

    pub(super) fn is_of(&self, process: u32) -> bool {
        let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten();
        files.flatten().any(|file| std::fs::read_link(file.path()).is_ok_and(|to| to == self.0))
    }
}

/// Returns the message that asks for the socket at `from` that is connected with `to`.
fn question(from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    let (any_state, any_interface, no_cookie) = ([0xff; 4], [0; 4], [0xff; 8]);
    // An address has room for IPv6.
    let [source, target] = [from, to].map(|end| [&end.ip().octets()[..], &[0; 12]].concat());
    [
        &QUESTION_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        // No sequence number and no sender.
        &[0; 8],
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &any_state,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &source,
        &target,
        &any_interface,
        &no_cookie,
    ]
    .concat()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_other_end_is_of_the_process_that_has_it_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let far = listener.accept().unwrap().0;
        let [first, second] = [&far, &near].map(|end| Socket::at_other_end(end).unwrap());
        assert_ne!(first.0, second.0);
        assert!(first.is_of(std::process::id()));
        assert!(!first.is_of(std::os::unix::process::parent_id()));
        drop(near);
        assert!(!first.is_of(std::process::id()));
    }
}
