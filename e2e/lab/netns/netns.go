// Package netns makes network namespaces and works inside of them. It needs
// root.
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

// Namespace is a network namespace. It lasts until Close, and as long as a
// process is in it.
type Namespace struct{ file *os.File }

// New makes an empty one.
func New() (*Namespace, error) {
	var n *Namespace
	err := runAndRestoreNetns(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("making a network namespace: %w", err)
		}
		file, err := os.Open(threadNetnsPath)
		n = &Namespace{file}
		return err
	})
	return n, err
}

// current is the namespace of the thread that opens it.
const threadNetnsPath = "/proc/thread-self/ns/net"

// away calls f on a thread that may go to another namespace, and brings it back. A thread that ended instead would take those
// processes with it that it had started to die with it (Pdeathsig).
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
			runtime.UnlockOSThread() // else it ends with this goroutine, so that no other one finds itself elsewhere
		}
		done <- errors.Join(err, home.Close())
	}()
	return <-done
}

// Fd is its file descriptor, for netlink.
func (n *Namespace) Fd() int { return int(n.file.Fd()) }

// Close lets it go. Sockets that are open in it keep working among themselves.
func (n *Namespace) Close() error { return n.file.Close() }

// Do calls f on a thread that is inside the namespace: sockets made and
// processes started by f itself (not by goroutines that it starts) belong to
// it.
func (n *Namespace) Do(f func() error) error {
	return runAndRestoreNetns(func() error {
		if err := unix.Setns(n.Fd(), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("entering a network namespace: %w", err)
		}
		return f()
	})
}

// Listen opens a listening TCP socket inside.
func (n *Namespace) Listen(address string) (l net.Listener, err error) {
	err = n.Do(func() error {
		l, err = net.Listen("tcp", address)
		return err
	})
	return l, err
}

// Dial connects from inside. The address must hold an IP: names would be
// looked up on other goroutines, outside.
func (n *Namespace) Dial(ctx context.Context, address string) (net.Conn, error) {
	return n.DialWith(ctx, new(net.Dialer), address)
}

// DialWith is Dial with a dialer of the caller's.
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

// Up switches an interface of the current namespace on.
func SetLinkUp(name string) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	return err
}

// Address gives an interface of the current namespace an address.
func AddAddress(name string, prefix netip.Prefix) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	return netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{
		IP: prefix.Addr().AsSlice(), Mask: net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen()),
	}})
}

// Alone gives the current namespace an address on an interface that leads
// nowhere, with a route for everything: what is sent elsewhere can be
// redirected, and else is lost.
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
		LinkIndex: link.Attrs().Index, Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)},
	})
}
