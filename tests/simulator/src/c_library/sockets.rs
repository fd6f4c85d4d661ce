//! Sockets, host names and epoll.
//!
//! `replace!` defines functions that take the place of those of the C library for simulated
//! threads. An `Err` sets `errno`. All sockets are non-blocking and use TCP over IPv4. Descriptors
//! below `FIRST_FD` are real ones.
//!
//! `with` calls the simulated kernel. Inside it, a thread counts as not simulated, so a replaced
//! function calls its original. `block` lets other threads run until a wakeup or a timeout.

use std::ffi::c_char;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::slice;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, addrinfo, epoll_event, msghdr, sockaddr_in};
use nix::sys::socket::SockaddrIn;

use super::files::write_bytes;
use super::{gather, text};
use crate::kernel::{FIRST_FD, Fd, Object, Registration, Wait, block, with};

replace! {
    fn socket(domain: i32, kind: i32, protocol: i32) -> Fd {
        if domain != libc::AF_INET {
            return Err(Errno::EAFNOSUPPORT);
        }
        with(|kernel| kernel.add_descriptor(Object::Socket(None)))
    }

    fn bind(fd: Fd, address: *const sockaddr_in, len: u32) -> i32 {
        with(|kernel| kernel.bind(fd, SockaddrIn::from(*address).port()))
    }

    fn listen(fd: Fd, backlog: i32) -> i32 {
        with(|kernel| kernel.listen(fd))
    }

    fn accept4(fd: Fd, address: *mut sockaddr_in, len: *mut u32, flags: i32) -> Fd {
        let (accepted, peer) = with(|kernel| kernel.accept(fd))?;
        (*address, *len) = encode(peer);
        Ok(accepted)
    }

    fn connect(fd: Fd, address: *const sockaddr_in, len: u32) -> i32 {
        with(|kernel| kernel.connect(fd, SockaddrIn::from(*address).into()))
    }

    fn getsockname(fd: Fd, address: *mut sockaddr_in, len: *mut u32) -> i32 {
        let local = with(|kernel| kernel.local_address(fd))?;
        (*address, *len) = encode(local);
        Ok(())
    }

    fn getpeername(fd: Fd, address: *mut sockaddr_in, len: *mut u32) -> i32 {
        let endpoints = with(|kernel| kernel.endpoints(fd))?;
        (*address, *len) = encode(endpoints.remote);
        Ok(())
    }

    /// Buffer sizes and keepalives have no effect.
    fn setsockopt(fd: Fd, level: i32, option: i32, value: *const u8, len: u32) -> i32 {
        Ok(())
    }

    fn getsockopt(fd: Fd, level: i32, option: i32, value: *mut i32, len: *mut u32) -> i32 {
        if (level, option) != (libc::SOL_SOCKET, libc::SO_ERROR) {
            return Err(Errno::ENOPROTOOPT);
        }

        let error = with(|kernel| kernel.take_error(fd))?;
        *value = error.map_or(0, |errno| errno as i32);
        Ok(())
    }

    fn shutdown(fd: Fd, how: i32) -> i32 {
        with(|kernel| kernel.shut_down(fd))
    }

    fn send(fd: Fd, bytes: *const u8, len: usize, flags: i32) -> isize {
        write_bytes(fd, None, slice::from_raw_parts(bytes, len))
    }

    fn sendmsg(fd: Fd, message: *const msghdr, flags: i32) -> isize {
        write_bytes(fd, None, &gather((*message).msg_iov, (*message).msg_iovlen))
    }

    fn recv(fd: Fd, buffer: *mut u8, len: usize, flags: i32) -> isize {
        let buffer = slice::from_raw_parts_mut(buffer, len);
        let is_peek = flags & libc::MSG_PEEK != 0;
        with(|kernel| kernel.receive(fd, buffer, is_peek))
    }

    fn getaddrinfo(
        host: *const c_char,
        service: *const c_char,
        hints: *const addrinfo,
        result: *mut *mut addrinfo,
    ) -> i32 {
        let host = text(host);
        with(|kernel| {
            let registered = kernel.network.names.get(host).copied();
            let Some(address) = registered.or(host.parse::<Ipv4Addr>().ok()) else {
                return Ok(libc::EAI_NONAME);
            };

            // Inside the kernel, this calls the original function, which builds the result from
            // the numeric address.
            let numeric = format!("{address}\0");
            Ok(getaddrinfo(numeric.as_ptr().cast(), service, hints, result))
        })
    }

    fn eventfd(value: u32, flags: i32) -> Fd {
        with(|kernel| kernel.add_descriptor(Object::Event(false)))
    }

    fn epoll_create1(flags: i32) -> Fd {
        with(|kernel| kernel.add_descriptor(Object::Epoll(Vec::new())))
    }

    fn epoll_ctl(epoll: Fd, operation: i32, fd: Fd, event: *const epoll_event) -> i32 {
        // tokio registers a real socket for signals, which a simulated process never receives.
        if fd < FIRST_FD {
            return Ok(());
        }

        // A removal has no event.
        let registration = event.as_ref().map(|event| Registration {
            epoll,
            interest: event.events,
            token: event.u64,
        });
        with(|kernel| kernel.register(fd, registration))
    }

    fn epoll_wait(epoll: Fd, events: *mut epoll_event, limit: i32, timeout_ms: i32) -> i32 {
        let is_idle = with(|kernel| match kernel.object(epoll) {
            Ok(Object::Epoll(changed)) => changed.is_empty(),
            _ => false,
        });

        // A negative timeout means no limit. A call that need not wait still lets other threads
        // run.
        let timeout = if is_idle {
            u64::try_from(timeout_ms).ok().map(Duration::from_millis)
        } else {
            Some(Duration::ZERO)
        };
        block(Wait::Epoll(epoll), timeout);

        let ready = with(|kernel| kernel.take_ready(epoll, limit as usize))?;
        for (index, readiness) in ready.iter().enumerate() {
            let event = epoll_event { events: readiness.events, u64: readiness.token };
            events.add(index).write(event);
        }
        Ok(ready.len() as i32)
    }
}

/// Returns an address and its length in the format of the C library.
fn encode(address: SocketAddrV4) -> (sockaddr_in, u32) {
    (
        SockaddrIn::from(address).into(),
        size_of::<sockaddr_in>() as u32,
    )
}
