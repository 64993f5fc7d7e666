//go:build envoy

package backendload

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// The sizes of the loads. The backend holds the requests of a burst until all
// have arrived, so the counts do not depend on the machine's speed.
const (
	steadyRequests = 30
	burstClients   = 15
	burstRounds    = 3
)

// A load sends requests to a service.
type load func(*service) error

// A request describes the requests of a load.
type request struct {
	method     string
	do         string // see backend.ServeHTTP
	status     int    // the backend's status
	body       string
	wantStatus int // the default is status, or 200
	authorized bool
}

func (s *service) newClient() *http.Client { return s.client.NewHTTPClient(s.authority, false) }

// send sends the ith request of a load, and returns its status.
func (s *service) send(c *http.Client, q request, i int) (int, error) {
	url := fmt.Sprintf("http://%s:%d/request-%d/", s.hostname, s.backend.port, i)
	req, err := http.NewRequest(q.method, url, strings.NewReader(q.body))
	if err != nil {
		return 0, err
	}
	req.Header.Set("x-do", q.do)
	req.Header.Set("x-status", strconv.Itoa(q.status))
	if q.authorized {
		req.Header.Set("authorization", "Bearer "+token())
	}
	resp, err := c.Do(req)
	if err != nil {
		return 0, err
	}
	defer func() { _ = resp.Body.Close() }()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode, err
}

func (s *service) check(c *http.Client, q request, i int) error {
	status, err := s.send(c, q, i)
	if want := cmp.Or(q.wantStatus, q.status, http.StatusOK); err == nil && status != want {
		return fmt.Errorf("request %d: status = %d, want %d", i, status, want)
	}
	return err
}

// awaitRequests waits until the named recipient has counted want requests.
func awaitRequests(recipient string, count func() int64, want int) error {
	return testutil.Poll(context.Background(), testutil.WaitLimit, func() error {
		if got := count(); got < int64(want) {
			return fmt.Errorf("the %s has %d requests, want %d", recipient, got, want)
		}
		return nil
	})
}

func all(loads ...load) load {
	return func(s *service) error {
		for _, l := range loads {
			if err := l(s); err != nil {
				return err
			}
		}
		return nil
	}
}

// steady sends the requests in turn on one connection.
func steady(requests ...request) load {
	return steadyWith(func(*service, int) error { return nil }, requests...)
}

// steadyWith is like steady, but calls after with the number of requests so far.
func steadyWith(after func(s *service, sent int) error, requests ...request) load {
	return func(s *service) error {
		c := s.newClient()
		for i := range steadyRequests {
			if err := s.check(c, requests[i%len(requests)], i); err != nil {
				return err
			}
			if err := after(s, i+1); err != nil {
				return err
			}
		}
		return nil
	}
}

// newConnections sends each request on a new connection.
func newConnections(s *service) error {
	for i := range steadyRequests {
		c := s.newClient()
		if err := s.check(c, request{}, i); err != nil {
			return err
		}
		c.CloseIdleConnections()
	}
	return nil
}

// concurrently calls send n times at once, and releases the requests when the
// backend holds them all.
func (s *service) concurrently(n int, send func(i int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = send(i) })
	}
	err := awaitRequests("backend", s.backend.held.Load, n)
	s.backend.release(false)
	wg.Wait()
	return cmp.Or(cmp.Or(errs...), err)
}

// bursts sends several bursts from the same clients.
func bursts(q request) load {
	q.do += " hold"
	return func(s *service) error {
		var clients [burstClients]*http.Client
		for i := range clients {
			clients[i] = s.newClient()
		}
		for range burstRounds {
			if err := s.concurrently(burstClients, func(i int) error { return s.check(clients[i], q, i) }); err != nil {
				return err
			}
		}
		return nil
	}
}

// grpcBurst makes n concurrent calls on a real gRPC channel, which queues calls
// beyond the proxy's stream limit instead of opening more connections.
func grpcBurst(n int) load {
	return func(s *service) error {
		channel, err := grpc.NewClient("passthrough:///app",
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				return s.client.OpenTunnel(s.authority)
			}))
		if err != nil {
			return err
		}
		defer func() { _ = channel.Close() }()
		ctx, cancel := context.WithTimeout(context.Background(), 2*testutil.WaitLimit)
		defer cancel()
		call := func(do string) error {
			return channel.Invoke(metadata.AppendToOutgoingContext(ctx, "x-do", do), "/a.B/C", &emptypb.Empty{}, &emptypb.Empty{})
		}
		if err := call("respond"); err != nil {
			return err
		}
		return s.concurrently(n, func(int) error { return call("hold") })
	}
}

func awaitMirror(s *service, sent int) error {
	return awaitRequests("mirror", s.helperBackend.requests.Load, sent)
}

func awaitCollector(s *service) error {
	return testutil.Poll(context.Background(), testutil.WaitLimit, func() error {
		n := 0
		for range s.helperBackend.reported.Range {
			n++
		}
		if n != steadyRequests {
			return fmt.Errorf("the collector has %d requests, want %d", n, steadyRequests)
		}
		return nil
	})
}

// updateConfiguration changes the endpoint's weight after every fifth request.
// gowaypoint also gets a changed route, which a static Envoy cannot.
func updateConfiguration(s *service, sent int) error {
	if sent%5 != 0 {
		return nil
	}
	s.SetEndpoints(s.routeAction["cluster"].(string), s.localities(s.app, s.backend, sent))
	proxy, ok := s.Proxy.(interface{ ControlPlane() *testmesh.ControlPlane })
	if !ok {
		return nil
	}
	s.routeAction["timeout"] = strconv.Itoa(100+sent) + "s"
	update, err := (&testmesh.XDSResources{Listeners: []jsonObject{s.listener}}).ToXDS()
	if err != nil {
		return err
	}
	if _, err := proxy.ControlPlane().Push(update); err != nil {
		return err
	}
	return testutil.Poll(context.Background(), testutil.WaitLimit, func() error {
		if !proxy.ControlPlane().AllResponsesAcknowledged() {
			return errors.New("the proxy has not acknowledged the update")
		}
		return nil
	})
}

// jwks has the key jwtSecret.
const (
	jwtSecret = "0123456789abcdef0123456789abcdef"
	jwks      = `{"keys": [{"kty": "oct", "alg": "HS256", "k": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}]}`
)

func token() string {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode([]byte(`{"iss":"test"}`))
	mac := hmac.New(sha256.New, []byte(jwtSecret))
	mac.Write([]byte(text))
	return text + "." + encode(mac.Sum(nil))
}
