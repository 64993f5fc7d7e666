package proxyproc

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// FindHAProxy returns the path and the version of the installed HAProxy. If
// there is none, the error explains how to install it.
func FindHAProxy(ctx context.Context) (binary, version string, err error) {
	if binary, err = exec.LookPath("haproxy"); err != nil {
		// Debian installs it in a directory that only root has in PATH.
		if binary, err = exec.LookPath("/usr/sbin/haproxy"); err != nil {
			return "", "", errors.New(
				`HAProxy is not installed; run "make install-deps" or "apt-get install haproxy" as root`)
		}
	}
	out, err := exec.CommandContext(ctx, binary, "-v").Output()
	if err != nil {
		return "", "", fmt.Errorf("%s -v: %w", binary, err)
	}
	// The output begins with, for example, "HAProxy version 2.6.12-1+deb12u4".
	words := strings.Fields(string(out))
	if len(words) < 3 {
		return "", "", fmt.Errorf("%s -v printed no version: %q", binary, out)
	}
	version, _, _ = strings.Cut(words[2], "-")
	return binary, version, nil
}

// haproxyConfig is the format of the relay's configuration file. Its arguments
// are the thread count, the listen address and the backend address.
//
// Go and Envoy negotiate AES-128-GCM, whereas OpenSSL would prefer AES-256-GCM.
// With the default buffer size of 16 KiB, HAProxy would return to its event
// loop after every TLS record of a large body.
const haproxyConfig = `global
	nbthread %d
	maxconn 500
	tune.bufsize 262144
	ssl-default-bind-options ssl-min-ver TLSv1.3 no-tls-tickets
	ssl-default-server-options ssl-min-ver TLSv1.3 no-tls-tickets
	ssl-default-bind-ciphersuites TLS_AES_128_GCM_SHA256
	ssl-default-server-ciphersuites TLS_AES_128_GCM_SHA256

listen relay
	mode tcp
	timeout connect 10s
	timeout client 1h
	timeout server 1h
	bind %s ssl crt identity.pem ca-file root-cert.pem verify required alpn h2
	server pod %s ssl crt identity.pem ca-file root-cert.pem verify required alpn h2
`

// HAProxyRelay returns the [ProxyKind] for HAProxy as a TLS-to-TLS TCP relay.
// It terminates the client's mTLS connection with the waypoint's identity,
// opens one mTLS connection to the pod for it, and copies the HTTP/2 frames
// without parsing them. Its cost approximates what the kernel and the
// cryptography cost any waypoint. Use [FindHAProxy] to locate the binary.
func HAProxyRelay(binary string) ProxyKind {
	start := func(ctx context.Context, s ProxySetup) (Proxy, error) {
		listen, pod := s.Config.HBONEAddress(), netip.AddrPortFrom(s.Config.PodIP, testmesh.HBONEPort)
		p, err := newProcess("haproxy", map[string][]byte{
			"haproxy.cfg":   fmt.Appendf(nil, haproxyConfig, s.workerCount(), listen, pod),
			"identity.pem":  slices.Concat(s.Identity.CertPEM, s.Identity.KeyPEM),
			"root-cert.pem": s.RootPEM,
		})
		if err != nil {
			return nil, err
		}
		cmd := exec.Command(binary, "-db", "-f", "haproxy.cfg") // -db stays in the foreground
		return p, p.start(ctx, s, cmd, func(ctx context.Context) error { return probeTCP(ctx, listen) })
	}
	return ProxyKind{Name: "haproxy", OnlyCopiesBytes: true, Start: start}
}
