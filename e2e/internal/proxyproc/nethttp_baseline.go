package proxyproc

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"os/exec"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// NetHTTPBaseline returns the [ProxyKind] for a baseline proxy written with the
// standard library. The binary must be built from bench/cmd/nethttp. The
// baseline supports one policy, one service and no telemetry.
func NetHTTPBaseline(binary string) ProxyKind {
	start := func(ctx context.Context, s ProxySetup) (Proxy, error) {
		p, err := newProcess("nethttp", map[string][]byte{
			"cert-chain.pem": s.Identity.CertPEM, "key.pem": s.Identity.KeyPEM, "root-cert.pem": s.RootPEM,
		})
		if err != nil {
			return nil, err
		}
		c := s.Config
		args := []string{
			"-listen", c.HBONEAddress(), "-pod", netip.AddrPortFrom(c.PodIP, testmesh.ServicePort).String(),
			"-certs", p.tempDir,
			"-method", cmp.Or(c.Policy.AllowedMethod, http.MethodGet),
			"-protocol", map[testmesh.PortProtocol]string{
				testmesh.HTTP: "http", testmesh.HTTP2: "http2", testmesh.TCP: "tcp",
			}[c.PortProtocol],
		}
		if c.Policy.MatchPrincipal {
			args = append(args, "-principal", testmesh.ClientSPIFFE)
		}
		return p, p.start(ctx, s, exec.Command(binary, args...),
			func(ctx context.Context) error {
				return probeTCP(ctx, c.HBONEAddress())
			})
	}
	return ProxyKind{
		Name:  "nethttp",
		Start: start,
		ExplainIfSetupUnsupported: func(s ProxySetup) string {
			switch {
			case s.Config.Policy.PolicyCount > 1:
				return "the baseline supports only one policy"
			case s.Config.Telemetry != testmesh.TelemetryOptions{}:
				return "the baseline does not support telemetry"
			}
			return ""
		},
	}
}

func probeTCP(ctx context.Context, addr string) error {
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", addr)
	if err == nil {
		_ = c.Close() // only the dial matters
	}
	return err
}
