package ztunnel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
)

// Client is a pod that sends to one service through a waypoint, with a real ztunnel of its own and no control plane. Its network leads nowhere: what
// ztunnel sends to the waypoint is carried out of it by this process.
type Client struct {
	*netns.Namespace
	ztunnel   *Process
	dir       string
	listeners []net.Listener
	serving   sync.WaitGroup
}

// Addresses inside of a client's namespace. ztunnel has port 15008 there, so the waypoint has another.
var (
	clientIP     = netip.MustParsePrefix("10.244.0.10/16")
	waypointIP   = netip.MustParseAddr("10.244.0.3")
	istiodIP     = netip.MustParseAddr("10.244.0.1")
	waypointPort = uint16(15009)
)

// local tells ztunnel what istiod would: the client, the waypoint, and a service that has it.
const localConfigTemplate = `
workloads:
- {uid: Kubernetes//Pod/default/client-1, name: client-1, namespace: default, trustDomain: cluster.local, serviceAccount: client, workloadIps: [%[1]s], protocol: HBONE, node: lab, services: {}}
- {uid: Kubernetes//Pod/default/waypoint-1, name: waypoint-1, namespace: default, trustDomain: cluster.local, serviceAccount: waypoint, workloadIps: [%[2]s], protocol: HBONE, node: lab, services: {}}
services:
- name: helloworld
  namespace: default
  hostname: helloworld.default.svc.cluster.local
  vips: [/%[3]s]
  ports: {%[4]d: %[4]d}
  waypoint: {destination: /%[2]s, hboneMtlsPort: %[5]d}
`

// NewClient starts a client of the service at a VIP, whose waypoint listens on an address of this machine. It needs root.
func NewClient(
	ctx context.Context, binary string, ca *testmesh.CA, service netip.AddrPort, waypoint string,
) (c *Client, err error) {
	c = &Client{}
	defer func() {
		if err != nil {
			c.Close()
			c = nil
		}
	}()
	if c.dir, err = os.MkdirTemp("", "ztunnel-"); err != nil {
		return c, err
	}
	if c.Namespace, err = netns.New(); err != nil {
		return c, err
	}
	err = c.Do(func() error {
		return errors.Join(netns.AddIsolatedLink(clientIP), netns.AddAddress("lo", netip.PrefixFrom(waypointIP, 32)),
			netns.AddAddress("lo", netip.PrefixFrom(istiodIP, 32)))
	})
	if err != nil {
		return c, err
	}
	istiod := netip.AddrPortFrom(istiodIP, 15012)
	certificates, err := c.listen(istiod)
	if err != nil {
		return c, err
	}
	c.serving.Go(func() { _ = ca.Serve(certificates) }) // ends with Close; ztunnel says what it lacks
	out, err := c.listen(netip.AddrPortFrom(waypointIP, waypointPort))
	if err != nil {
		return c, err
	}
	c.serving.Go(func() { c.relay(out, waypoint) })
	c.ztunnel, err = Start(ctx, c.Namespace, Config{
		Binary: binary, Namespace: "default", Pod: "client-1", ServiceAccount: "client", Node: "lab",
		IP:     clientIP.Addr(),
		Istiod: istiod, RootPEM: ca.RootPEM, Token: "nobody looks at it", Dir: c.dir,
		LogFile: filepath.Join(c.dir, "log"),
		LocalConfig: strings.TrimSpace(fmt.Sprintf(localConfigTemplate, clientIP.Addr(), waypointIP, service.Addr(),
			service.Port(), waypointPort)),
	})
	return c, err
}

func (c *Client) listen(a netip.AddrPort) (net.Listener, error) {
	l, err := c.Listen(a.String())
	if err == nil {
		c.listeners = append(c.listeners, l)
	}
	return l, err
}

// carry takes connections out of the namespace.
func (c *Client) relay(l net.Listener, target string) {
	for {
		in, err := l.Accept()
		if err != nil {
			return // closed
		}
		c.serving.Go(func() {
			out, err := net.Dial("tcp", target)
			if err != nil {
				_ = in.Close() // as the waypoint, if it is not there
				return
			}
			var up sync.WaitGroup
			up.Go(func() { _, _ = io.Copy(out, in); _ = out.(*net.TCPConn).CloseWrite() }) // either may have gone
			_, _ = io.Copy(in, out)
			_ = in.(*net.TCPConn).CloseWrite() // as above
			up.Wait()
			_, _ = in.Close(), out.Close() // both ways have ended
		})
	}
}

// Log is what ztunnel has printed.
func (c *Client) Log() string { return c.ztunnel.Log() }

// Close ends it all.
func (c *Client) Close() {
	if c.ztunnel != nil {
		c.ztunnel.Stop()
	}
	for _, l := range c.listeners {
		_ = l.Close() // ends who serves it
	}
	c.serving.Wait()
	if c.Namespace != nil {
		_ = c.Namespace.Close() // the kernel takes it away
	}
	_ = os.RemoveAll(c.dir) // the system cleans its temporary directory
}
