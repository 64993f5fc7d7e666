// Command nethttp is a baseline HBONE proxy built from net/http, x/net/http2
// and httputil.ReverseProxy (or io.Copy for TCP). Its only policy allows one
// method from one client. It shows how much a custom data path gains over the
// standard library, and is not meant for production use.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/net/http2"
)

// Values of the -protocol flag, which selects the protocol inside the tunnels.
const (
	protocolHTTP  = "http"
	protocolHTTP2 = "http2"
	protocolTCP   = "tcp"
)

type commandFlags struct {
	listenAddr, podAddr, certDir, allowedPrincipal, allowedMethod, protocol string
}

func main() {
	var o commandFlags
	flag.StringVar(&o.listenAddr, "listen", "", "address of the HBONE port")
	flag.StringVar(&o.podAddr, "pod", "", "address of the pod, as IP:PORT; its HBONE port is 15008")
	flag.StringVar(&o.certDir, "certs", "", "directory with cert-chain.pem, key.pem and root-cert.pem")
	flag.StringVar(&o.allowedPrincipal, "principal", "", "principal of the only allowed client (default: any)")
	flag.StringVar(&o.allowedMethod, "method", http.MethodGet, "the only allowed method")
	flag.StringVar(&o.protocol, "protocol", protocolHTTP, "protocol of the Service's port: http, http2 or tcp")
	flag.Parse()
	if err := run(o); err != nil {
		log.Fatal(err)
	}
}

func run(o commandFlags) error {
	tlsConfig, err := loadTLS(o.certDir)
	if err != nil {
		return err
	}
	dial, err := newTunnelDialer(o.podAddr, tlsConfig)
	if err != nil {
		return err
	}
	inner := &tunnelListener{conns: make(chan net.Conn)}
	go func() {
		if o.protocol == protocolTCP {
			serveTCP(inner, o.allowedPrincipal, dial)
			return
		}
		s := &http.Server{
			Handler:           enforcePolicy(o, newReverseProxy(o, dial)),
			ConnContext:       withPrincipal,
			ReadHeaderTimeout: 0,
			Protocols:         httpProtocols(o, true),
		}
		log.Fatal(s.Serve(inner))
	}()
	outer := &http.Server{Addr: o.listenAddr, TLSConfig: tlsConfig, Handler: inner, ReadHeaderTimeout: 10 * time.Second}
	if err := http2.ConfigureServer(outer, &http2.Server{MaxConcurrentStreams: 100}); err != nil {
		return err
	}
	return outer.ListenAndServeTLS("", "")
}

// httpProtocols returns the HTTP versions for the server side or the upstream
// side of the proxy. On an http2 port, clients may use either version, and the
// pod receives HTTP/2.
func httpProtocols(o commandFlags, server bool) *http.Protocols {
	var p http.Protocols
	p.SetUnencryptedHTTP2(o.protocol == protocolHTTP2)
	p.SetHTTP1(server || o.protocol == protocolHTTP)
	return &p
}

func loadTLS(dir string) (*tls.Config, error) {
	cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "cert-chain.pem"), filepath.Join(dir, "key.pem"))
	if err != nil {
		return nil, err
	}
	root, err := os.ReadFile(filepath.Join(dir, "root-cert.pem"))
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(root) {
		return nil, errors.New("root-cert.pem contains no certificate")
	}
	return &tls.Config{
		Certificates:       []tls.Certificate{cert},
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{"h2"},
		ClientAuth:         tls.RequireAndVerifyClientCert,
		ClientCAs:          pool,
		InsecureSkipVerify: true, // skips only the host name check
		VerifyConnection: func(s tls.ConnectionState) error {
			_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{
				Roots:     pool,
				KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
			})
			return err
		},
	}, nil
}

type dialFunc func() (net.Conn, error)

// newTunnelDialer returns a function that opens an HBONE tunnel to pod.
func newTunnelDialer(pod string, config *tls.Config) (dialFunc, error) {
	ip, _, err := net.SplitHostPort(pod)
	if err != nil {
		return nil, err
	}
	hbone := &http2.Transport{TLSClientConfig: config}
	return func() (net.Conn, error) {
		r, w := io.Pipe()
		req, err := http.NewRequest(http.MethodConnect, "https://"+net.JoinHostPort(ip, "15008"),
			r)
		if err != nil {
			return nil, err
		}
		req.Host = pod
		resp, err := hbone.RoundTrip(req) //nolint:bodyclose // closed by upstreamConn.Close
		if err != nil {
			return nil, err
		}
		if resp.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("CONNECT %s: %s", pod, resp.Status)
		}
		return &upstreamConn{ReadCloser: resp.Body, requestBodyWriter: w}, nil
	}, nil
}

// newReverseProxy returns a reverse proxy whose upstream connections are
// tunnels opened by dial.
func newReverseProxy(o commandFlags, dial dialFunc) http.Handler {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.Host = r.In.Host
			r.Out.URL.Host = o.podAddr
			r.Out.URL.Scheme = "http"
		},
		FlushInterval: -1,
		Transport: &http.Transport{
			MaxIdleConnsPerHost: 10_000,
			DisableCompression:  true,
			Protocols:           httpProtocols(o, false),
			DialContext:         func(context.Context, string, string) (net.Conn, error) { return dial() },
		},
	}
}

// serveTCP connects each tunnel from inner to a new tunnel to the pod. If
// principal is not empty, it closes tunnels from all other clients.
func serveTCP(inner *tunnelListener, principal string, dial dialFunc) {
	for c := range inner.conns {
		go func() {
			defer func() { _ = c.Close() }() // never fails
			if principal != "" && c.(*downstreamConn).principal != principal {
				return
			}
			up, err := dial()
			if err != nil {
				log.Print(err)
				return
			}
			go func() {
				_, _ = io.Copy(up, c) // either side may close at any time
				_ = up.(*upstreamConn).requestBodyWriter.Close()
			}()
			_, _ = io.Copy(c, up) // either side may close at any time
			_ = up.Close()
		}()
	}
}

type principalKey struct{}

func withPrincipal(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, principalKey{}, c.(*downstreamConn).principal)
}

// enforcePolicy returns a handler that passes requests with the configured
// method and principal to next, and denies all others.
func enforcePolicy(o commandFlags, next http.Handler) http.Handler {
	denied := []byte("RBAC: access denied")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == o.allowedMethod &&
			(o.allowedPrincipal == "" || r.Context().Value(principalKey{}) == o.allowedPrincipal) {
			next.ServeHTTP(w, r)
			return
		}
		w.WriteHeader(http.StatusForbidden)
		_, _ = w.Write(denied) // the client may have disconnected
	})
}
