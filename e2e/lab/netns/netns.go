// Package netns creates network namespaces and runs code inside them. It
// requires root.
package netns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A Namespace is a network namespace. It exists until it is closed and no
// process is left in it.
type Namespace struct{ file *os.File }

// New creates an empty network namespace.
func New() (*Namespace, error) {
	var n *Namespace
	err := runAndRestoreNetns(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("creating a network namespace: %w", err)
		}
		file, err := os.Open(threadNetnsPath)
		n = &Namespace{file}
		return err
	})
	return n, err
}

// Open opens the existing namespace at path, such as /proc/PID/ns/net.
func Open(path string) (*Namespace, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	return &Namespace{file}, nil
}

// threadNetnsPath refers to the network namespace of the thread that opens it.
const threadNetnsPath = "/proc/thread-self/ns/net"

// runAndRestoreNetns calls f on a locked thread and then restores the thread's
// network namespace, which f may change. The thread is restored rather than
// discarded because its exit would kill the processes that it started with
// Pdeathsig.
func runAndRestoreNetns(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		home, err := os.Open(threadNetnsPath)
		if err != nil {
			done <- err
			return
		}
		err = f()
		if unix.Setns(int(home.Fd()), unix.CLONE_NEWNET) == nil {
			// If the restore failed, the thread stays locked and exits with
			// this goroutine, so that no other goroutine runs in the wrong
			// namespace.
			runtime.UnlockOSThread()
		}
		done <- errors.Join(err, home.Close())
	}()
	return <-done
}

// Fd returns the namespace's file descriptor, for use with netlink.
func (n *Namespace) Fd() int { return int(n.file.Fd()) }

// Close releases the namespace. Sockets that are open in it can still
// communicate with each other.
func (n *Namespace) Close() error { return n.file.Close() }

// Do calls f on a thread inside the namespace. The sockets and processes that f
// creates belong to the namespace, but those created by goroutines that f
// starts do not.
func (n *Namespace) Do(f func() error) error {
	return runAndRestoreNetns(func() error {
		if err := unix.Setns(n.Fd(), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("entering a network namespace: %w", err)
		}
		return f()
	})
}

// Listen opens a listening TCP socket inside the namespace.
func (n *Namespace) Listen(address string) (l net.Listener, err error) {
	err = n.Do(func() error {
		l, err = net.Listen("tcp", address)
		return err
	})
	return l, err
}

// Dial opens a TCP connection from inside the namespace. The address must be an
// IP and port, because a host name would be resolved by other goroutines,
// outside the namespace.
func (n *Namespace) Dial(ctx context.Context, address string) (net.Conn, error) {
	return n.DialWith(ctx, new(net.Dialer), address)
}

// DialWith is like [Namespace.Dial] but uses the given dialer.
func (n *Namespace) DialWith(ctx context.Context, dialer *net.Dialer, address string) (c net.Conn, err error) {
	if _, err := netip.ParseAddrPort(address); err != nil {
		return nil, err
	}
	err = n.Do(func() error {
		c, err = dialer.DialContext(ctx, "tcp", address)
		return err
	})
	return c, err
}

// SetLinkUp brings up the named interface in the current namespace.
func SetLinkUp(name string) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	return err
}

// AddAddress assigns prefix to the named interface in the current namespace.
func AddAddress(name string, prefix netip.Prefix) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	return netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{
		IP:   prefix.Addr().AsSlice(),
		Mask: net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen()),
	}})
}

// AddIsolatedLink adds an unconnected interface with the address prefix and a
// default route to the current namespace. Packets for other hosts can then be
// redirected with iptables, and are otherwise lost.
func AddIsolatedLink(prefix netip.Prefix) error {
	const name, other = "eth0", "nowhere"
	link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: other}
	if err := netlink.LinkAdd(link); err != nil {
		return err
	}
	if err := errors.Join(SetLinkUp("lo"), AddAddress(name, prefix), SetLinkUp(other), SetLinkUp(name)); err != nil {
		return err
	}
	return netlink.RouteAdd(&netlink.Route{
		LinkIndex: link.Attrs().Index,
		Dst:       &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
	})
}
