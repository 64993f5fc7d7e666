package hbone

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// openStreamToHandler connects to an in-memory server that runs handler, and
// returns the client connection and a new stream on it. The connection uses TLS
// if cfg is not nil.
func openStreamToHandler(t *testing.T, cfg *tls.Config, handler func(*h2.Stream)) (*h2.Conn, *h2.Stream) {
	t.Helper()
	a, b := net.Pipe()
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	local, remote := a, b
	if cfg != nil {
		local = TLSClient(a, &tls.Config{InsecureSkipVerify: true})
		remote = TLSServer(b, cfg)
	}
	client, server := h2.NewClient(local, h2.Options{}), h2.NewServer(remote, h2.Options{}, handler)
	go func() { _ = client.Serve() }()
	go func() { _ = server.Serve() }()
	s, err := client.Open()
	if err != nil {
		t.Fatal(err)
	}
	return client, s
}

// TestConnectHandlesResponses verifies the request that Connect sends and its
// result for each kind of response. A stream that does not become a tunnel must
// be released.
func TestConnectHandlesResponses(t *testing.T) {
	for _, c := range []struct {
		name     string
		post     bool
		statuses []int
		end      bool
		want     string
	}{
		{name: "granted", statuses: []int{200}, want: "<nil>"},
		{name: "by any 2xx, after informational answers", statuses: []int{100, 103, 299}, want: "<nil>"},
		{name: "asked for with POST", post: true, statuses: []int{200}, want: "<nil>"},
		{name: "refused", statuses: []int{300}, want: "CONNECT failed with status 300"},
		{
			name:     "granted and closed",
			statuses: []int{200},
			end:      true,
			want:     "peer accepted CONNECT but closed the tunnel immediately",
		},
		{name: "reset", end: true, want: "reset by the peer (code 2)"},
		{name: "no answer", want: "no response to CONNECT: context deadline exceeded"},
	} {
		for name, connectFunc := range map[string]func(
			context.Context, *h2.Stream, string, []header.Field, bool,
		) (message.TransportConn, error){"Connect": Connect, "ConnectTold": ConnectWithPeerInfo} {
			t.Run(name+"/"+c.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					client, s := openStreamToHandler(t, nil, func(s *h2.Stream) {
						var h message.Head
						end, err := s.ReadHead(&h)
						want := map[bool]string{
							false: "CONNECT  a:1  v false <nil>",
							true:  "POST http a:1 / v false <nil>",
						}[c.post]
						got := fmt.Sprintf("%s %s %s %s %s %v %v", h.Method, h.Scheme, h.Authority, h.Path,
							h.Fields.Value(header.Baggage), end, err)
						if got != want {
							t.Errorf("CONNECT request = %q, want %q", got, want)
						}
						for _, status := range c.statuses {
							_ = s.WriteHead(&message.Head{Status: status}, c.end)
						}
						if len(c.statuses) > 0 || !c.end {
							_ = s.WaitReadable()
						}
					})
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					conn, err := connectFunc(ctx, s, "a:1", []header.Field{{Name: "baggage", Value: "v"}}, c.post)
					time.Sleep(time.Minute) // the tunnel must outlive the context
					if fmt.Sprint(err) != c.want || (client.ActiveStreams() == 1) != (err == nil) {
						t.Errorf("%v, want %s; %d streams are open", err, c.want, client.ActiveStreams())
					} else if (conn != nil) != (err == nil) {
						t.Errorf("got connection %v with error %v, want exactly one of them", conn, err)
					} else if PeerInfoOf(conn) != nil {
						t.Errorf("PeerInfoOf() = %+v, want nil", PeerInfoOf(conn))
					}
				})
			})
		}
	}
}

func TestConnectOnClosedConnIsRetriable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, s := openStreamToHandler(t, nil, func(*h2.Stream) {})
		client.Close(nil)
		if _, err := Connect(t.Context(), s, "a:1", nil, false); !errors.Is(err, h2.ErrGoAway) {
			t.Errorf("Connect() = %v, want ErrGoAway so that the caller can retry", err)
		}
	})
}

// TestPeerIdentityRequiresExactlyOneURISAN verifies that PeerInfo.Identity is
// set only if the peer's certificate has exactly one URI SAN.
func TestPeerIdentityRequiresExactlyOneURISAN(t *testing.T) {
	a, b := &url.URL{Scheme: "spiffe", Host: "a"}, &url.URL{Scheme: "spiffe", Host: "b"}
	for _, c := range []struct {
		plain bool
		uris  []*url.URL
		want  string
	}{{plain: true}, {}, {uris: []*url.URL{a}, want: "spiffe://a"}, {uris: []*url.URL{a, b}}} {
		cert := testpki.SelfSigned(x509.Certificate{URIs: c.uris})
		cfg := &tls.Config{Certificates: []tls.Certificate{cert.TLS()}, SessionTicketsDisabled: true}
		if c.plain {
			cfg = nil
		}
		synctest.Test(t, func(t *testing.T) {
			_, s := openStreamToHandler(t, cfg, func(s *h2.Stream) {
				response := &message.Head{Status: 200}
				response.Fields.Append("baggage", "v")
				_ = s.WriteHead(response, false)
				_ = s.WaitReadable()
			})
			conn, err := ConnectWithPeerInfo(t.Context(), s, "a:1", nil, false)
			info := PeerInfoOf(conn)
			if err != nil {
				t.Fatalf("URI SANs %v: ConnectWithPeerInfo(): %v", c.uris, err)
			}
			if want := (PeerInfo{Baggage: "v", Identity: c.want}); info == nil || *info != want {
				t.Errorf("URI SANs %v: PeerInfoOf() = %+v, want %+v", c.uris, info, want)
			}
		})
	}
}

// TestConnectNeverReturnsResetTunnel cancels the context just as the response
// arrives. A request on such a tunnel would fail without a retry.
func TestConnectNeverReturnsResetTunnel(t *testing.T) {
	for range 300 {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			_, s := openStreamToHandler(t, nil, func(s *h2.Stream) {
				_ = s.WriteHead(&message.Head{Status: 200}, false)
				_ = s.WaitReadable()
			})
			go func() {
				for range rand.IntN(20) {
					runtime.Gosched()
				}
				cancel()
			}()
			conn, err := Connect(ctx, s, "a:1", nil, false)
			synctest.Wait()
			if err != nil {
				return
			}
			if _, err := conn.Write([]byte("x")); err != nil {
				t.Fatalf("Connect() succeeded, but Write() = %v", err)
			}
		})
	}
}
