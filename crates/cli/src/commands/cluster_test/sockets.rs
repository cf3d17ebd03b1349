//! Which process has the other end of a connection on this machine. Only Linux tells; elsewhere
//! the forwarded calls of a node count as a client's.

use std::net::TcpStream;
use std::path::PathBuf;

/// One end of a connection, as the open files of a process name it.
pub(super) struct Socket(PathBuf);

impl Socket {
    pub(super) fn at_other_end(stream: &TcpStream) -> Option<Socket> {
        let ports = [stream.peer_addr().ok()?, stream.local_addr().ok()?];
        let [from, to] = ports.map(|address| format!(":{:04X}", address.port()));
        let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
        table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            // An earlier connection between these ports may linger, without an inode.
            [_, local, remote, _, _, _, _, _, _, inode, ..]
                if local.ends_with(&from) && remote.ends_with(&to) && inode != "0" =>
            {
                Some(Socket(format!("socket:[{inode}]").into()))
            }
            _ => None,
        })
    }

    pub(super) fn is_of(&self, process: u32) -> bool {
        let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten();
        files.flatten().any(|file| std::fs::read_link(file.path()).is_ok_and(|to| to == self.0))
    }
}
