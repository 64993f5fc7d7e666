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

// A Client is a pod that sends traffic to one service through a waypoint. It
// has a real ztunnel and no control plane. Its network namespace is isolated,
// and the test process relays ztunnel's connections to the waypoint.
type Client struct {
	*netns.Namespace
	ztunnel           *Process
	tempDir           string
	listeners         []net.Listener
	servingGoroutines sync.WaitGroup
}

// These are the addresses inside a client's network namespace. ztunnel listens
// on port 15008 there, so the waypoint uses another port.
var (
	clientIP     = netip.MustParsePrefix("10.244.0.10/16")
	waypointIP   = netip.MustParseAddr("10.244.0.3")
	istiodIP     = netip.MustParseAddr("10.244.0.1")
	waypointPort = uint16(15009)
)

// localConfigTemplate is the ztunnel configuration that replaces istiod. It
// defines the client, the waypoint, and a service that uses the waypoint. The
// service at 10.96.99.1:80 has its pod in another network, and the waypoint's
// address is that network's gateway.
const localConfigTemplate = `
workloads:
- {uid: Kubernetes//Pod/default/client-1, name: client-1, namespace: default, trustDomain: cluster.local, serviceAccount: client, workloadIps: [%[1]s], protocol: HBONE, node: lab, services: {}}
- {uid: Kubernetes//Pod/default/waypoint-1, name: waypoint-1, namespace: default, trustDomain: cluster.local, serviceAccount: waypoint, workloadIps: [%[2]s], protocol: HBONE, node: lab, services: {}}
- {uid: far//Pod/default/far-1, name: far-1, namespace: default, serviceAccount: waypoint, workloadIps: [10.250.0.2], protocol: HBONE, network: far, networkGateway: {destination: /%[2]s, hboneMtlsPort: %[5]d}, services: {default/far.default.svc.cluster.local: {80: 80}}}
services:
- {name: far, namespace: default, hostname: far.default.svc.cluster.local, vips: [/10.96.99.1], ports: {80: 80}, subjectAltNames: ["spiffe://cluster.local/ns/default/sa/waypoint"]}
- name: helloworld
  namespace: default
  hostname: helloworld.default.svc.cluster.local
  vips: [/%[3]s]
  ports: {%[4]d: %[4]d}
  waypoint: {destination: /%[2]s, hboneMtlsPort: %[5]d}
policies: [%[6]s]
`

// NewClient starts a client for the service with the given virtual address.
// waypoint is the address on the host at which the service's waypoint listens.
// Each of policies is a YAML object in the format of ztunnel's configuration file.
// NewClient requires root.
func NewClient(
	ctx context.Context, binary string, ca *testmesh.CA, service netip.AddrPort, waypoint string, policies ...string,
) (c *Client, err error) {
	c = &Client{}
	defer func() {
		if err != nil {
			c.Close()
			c = nil
		}
	}()
	if c.tempDir, err = os.MkdirTemp("", "ztunnel-"); err != nil {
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
	certificates, err := c.openAndTrackListener(istiod)
	if err != nil {
		return c, err
	}
	// Runs until Close; ztunnel logs any failure.
	c.servingGoroutines.Go(func() { _ = ca.Serve(certificates) })
	out, err := c.openAndTrackListener(netip.AddrPortFrom(waypointIP, waypointPort))
	if err != nil {
		return c, err
	}
	c.servingGoroutines.Go(func() { c.relay(out, waypoint) })
	c.ztunnel, err = Start(ctx, c.Namespace, Config{
		Binary:              binary,
		Namespace:           "default",
		Pod:                 "client-1",
		ServiceAccount:      "client",
		Node:                "lab",
		IP:                  clientIP.Addr(),
		IstiodAddr:          istiod,
		RootPEM:             ca.RootPEM,
		ServiceAccountToken: "unused",
		Dir:                 c.tempDir,
		LogFile:             filepath.Join(c.tempDir, "log"),
		LocalConfig: strings.TrimSpace(fmt.Sprintf(localConfigTemplate, clientIP.Addr(), waypointIP, service.Addr(),
			service.Port(), waypointPort, strings.Join(policies, ", "))),
	})
	return c, err
}

func (c *Client) openAndTrackListener(a netip.AddrPort) (net.Listener, error) {
	l, err := c.Listen(a.String())
	if err == nil {
		c.listeners = append(c.listeners, l)
	}
	return l, err
}

// relay forwards the connections that l accepts inside the namespace to the
// address target outside it.
func (c *Client) relay(l net.Listener, target string) {
	for {
		in, err := l.Accept()
		if err != nil {
			return // the listener was closed
		}
		c.servingGoroutines.Go(func() {
			out, err := net.Dial("tcp", target)
			if err != nil {
				_ = in.Close() // behave like an unreachable waypoint
				return
			}
			var up sync.WaitGroup
			// Either side may have closed.
			up.Go(func() {
				_, _ = io.Copy(out, in)
				_ = out.(*net.TCPConn).CloseWrite()
			})
			_, _ = io.Copy(in, out)
			_ = in.(*net.TCPConn).CloseWrite() // either side may have closed
			up.Wait()
			_, _ = in.Close(), out.Close() // both directions have finished
		})
	}
}

// Log returns the output that ztunnel has written so far.
func (c *Client) Log() string { return c.ztunnel.Log() }

// Close stops ztunnel and releases the client's listeners, namespace and files.
func (c *Client) Close() {
	if c.ztunnel != nil {
		c.ztunnel.Stop()
	}
	for _, l := range c.listeners {
		_ = l.Close() // stops the goroutine that serves l
	}
	c.servingGoroutines.Wait()
	if c.Namespace != nil {
		_ = c.Namespace.Close() // the kernel removes the namespace
	}
	_ = os.RemoveAll(c.tempDir) // the OS cleans up if this fails
}
