package demo

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
	"github.com/gowaypoint/gowaypoint/internal/demo/node"
)

// Headers by which a request says who calls and what; they go no further.
const (
	clientHeader  = "X-Demo-As" // a service account: name or namespace/name
	serviceHeader = "X-Demo-To" // a service: name, name.namespace, with or without :port
	// claimsHeader is for a token that the demo signs: its claims as JSON.
	claimsHeader = "X-Demo-Claims"
)

// defaultListen is the way in that the documentation shows.
const defaultListenAddr = "127.0.0.1:8080"

// entry is the way in: an HTTP server that sends what it gets through the waypoint, as a pod of the mesh would.
type frontend struct {
	env      *environment
	listener net.Listener
	server   *http.Server

	mu         sync.Mutex
	transports map[transportKey]*http.Transport
}

// line is the pod that calls, and what it speaks.
type transportKey struct {
	pod     netip.Addr
	account manifests.Account
	http2   bool
}

func newFrontend(s *environment) (*frontend, error) {
	l, err := s.listen(s.opts.Listen, defaultListenAddr)
	if err != nil {
		return nil, fmt.Errorf("cannot listen for requests: %w", err)
	}
	e := &frontend{env: s, listener: l, transports: map[transportKey]*http.Transport{}}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // gRPC clients speak nothing else
	e.server = &http.Server{Handler: e, ReadHeaderTimeout: time.Minute, Protocols: protocols}
	go func() { _ = e.server.Serve(l) }() // ends with close
	return e, nil
}

func (e *frontend) addr() string { return e.listener.Addr().String() }

func (e *frontend) close() {
	_ = e.server.Close()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, t := range e.transports {
		t.CloseIdleConnections()
	}
}

// ServeHTTP sends a request through the waypoint. One that comes while the demo starts waits until there is something to decide by.
func (e *frontend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-e.env.ready:
	case <-r.Context().Done():
		return
	}
	mesh := e.env.mesh.Load()
	clientPod, err := findClientPod(mesh, r.Header.Get(clientHeader))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	service, port, err := findDestination(mesh, cmp.Or(r.Header.Get(serviceHeader), meshHost(r.Host)))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	var claims map[string]any
	if text := r.Header.Get(claimsHeader); text != "" {
		var token string
		if token, claims, err = e.env.issuer.signToken(mesh, text); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		r.Header.Set("Authorization", "Bearer "+token)
		r.Header.Del(claimsHeader)
	}
	r.Header.Del(clientHeader)
	r.Header.Del(serviceHeader)
	if r.Header.Get("X-Request-Id") == "" {
		r.Header.Set("X-Request-Id", newRequestID())
	}
	x := &requestRecord{
		start: time.Now(), client: clientPod, service: service, port: port, method: r.Method, uri: r.URL.RequestURI(),
		header:    r.Header.Clone(),
		requestID: r.Header.Get("X-Request-Id"), claims: claims, host: fmt.Sprintf("%s:%d", service.Name, port),
	}
	if h := meshHost(r.Host); h != "" {
		x.host = r.Host
	}
	proxy := &httputil.ReverseProxy{
		Transport: e.transportFor(clientPod, r.ProtoMajor == 2),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme = "http"
			if at := service.Port(port); at != nil && at.Protocol == manifests.TLS {
				p.Out.URL.Scheme = "https"
			}
			p.Out.URL.Host = netip.AddrPortFrom(service.VIP, port).String()
			p.Out.Host = x.host
		},
		ModifyResponse: func(resp *http.Response) error {
			x.status, x.instance = resp.StatusCode, resp.Header.Get(node.InstanceHeader)
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			x.err = err
			http.Error(w, err.Error(), http.StatusBadGateway)
		},
	}
	proxy.ServeHTTP(w, r)
	x.latency, x.mesh = time.Since(x.start), e.env.activeMesh.Load()
	e.env.requestLog.addRequest(x)
}

// transport is the network of a pod: each connection is a tunnel.
func (e *frontend) transportFor(clientPod *manifests.Pod, http2 bool) *http.Transport {
	e.mu.Lock()
	defer e.mu.Unlock()
	t := e.transports[transportKey{clientPod.IP, clientPod.Account, http2}]
	if t == nil {
		s := e.env
		waypoint := manifests.Account(s.mesh.Load().Waypoint).Principal()
		protocols := new(http.Protocols)
		protocols.SetHTTP1(!http2)
		protocols.SetUnencryptedHTTP2(http2)
		t = &http.Transport{
			Protocols:          protocols,
			DisableCompression: true, // what comes is what the pod sent
			IdleConnTimeout:    time.Minute,
			TLSClientConfig: &tls.Config{
				InsecureSkipVerify: true,
			}, //nolint:gosec // the demo's own program, or the user's
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return s.client.Tunnel(ctx, clientPod, netip.AddrPortFrom(s.podIP, 15008), waypoint, address)
			},
		}
		e.transports[transportKey{clientPod.IP, clientPod.Account, http2}] = t
	}
	return t
}

// defaultCaller is who calls when nobody says otherwise, if there is such a service account.
const defaultClientAccount = "curl"

// This returns the pod of the service account name, and creates a client if the
// manifests have no such pod. If name is empty, it returns the pod of curl, or
// else the first pod that is not behind a Service.
func findClientPod(m *manifests.Mesh, name string) (*manifests.Pod, error) {
	ns, account, ok := strings.Cut(name, "/")
	if !ok {
		ns, account = "", name
	}
	serves := map[manifests.Account]bool{}
	for _, s := range m.Services {
		for _, p := range m.Endpoints(s) {
			serves[p.Account] = true
		}
	}
	var first *manifests.Pod
	for _, p := range m.Pods {
		switch {
		case name != "" && p.Account.Name == account && (ns == "" || p.Account.Namespace == ns):
			return p, nil
		case name == "" && p.Account.Name == defaultClientAccount:
			return p, nil
		case first == nil && !serves[p.Account]:
			first = p
		}
	}
	if name == "" && first == nil && len(m.Pods) > 0 {
		first = m.Pods[0]
	}
	if name == "" && first != nil {
		return first, nil
	}
	if name == "" {
		account = defaultClientAccount
	}
	a := manifests.Account{Namespace: cmp.Or(ns, "default"), Name: account}
	if !a.IsValid() {
		return nil, fmt.Errorf("%s: invalid service account %q; expected NAME or NAMESPACE/NAME in lowercase",
			clientHeader, name)
	}
	return manifests.NewClient(a), nil
}

// meshHost is a Host that may name a service: not the way in itself.
func meshHost(host string) string {
	name := host
	if h, _, err := net.SplitHostPort(host); err == nil {
		name = h
	}
	if name == "localhost" || net.ParseIP(strings.Trim(name, "[]")) != nil {
		return ""
	}
	return host
}

// destination finds a service that goes through the waypoint. When nothing is named, it is the one that the first policy is for, or else the first: of the
// user's, if there are any.
// Without a port it is the first of the service.
func findDestination(m *manifests.Mesh, to string) (*manifests.Service, uint16, error) {
	name, port := to, uint16(0)
	if to == "" {
		name = defaultServiceName(m)
	}
	if host, text, err := net.SplitHostPort(to); err == nil {
		n, err := strconv.ParseUint(text, 10, 16)
		if err != nil {
			return nil, 0, fmt.Errorf("%s: invalid port %q", serviceHeader, text)
		}
		name, port = host, uint16(n)
	}
	i := slices.IndexFunc(m.Services, func(s *manifests.Service) bool {
		fqdn := s.Host()
		return name == "" || name == s.Name || name == fqdn ||
			strings.HasPrefix(name, s.Name+"."+s.Namespace) && strings.HasPrefix(fqdn+".", name+".")
	})
	if i < 0 {
		var names []string
		for _, s := range m.Services {
			names = append(names, s.Name+"."+s.Namespace)
		}
		return nil, 0,
			fmt.Errorf("%s: no service %q uses the waypoint; available services: %v", serviceHeader, to, names)
	}
	s := m.Services[i]
	if port == 0 && len(s.Ports) > 0 {
		port = s.Ports[0].Number
	}
	return s, port, nil
}

// first is the service that a request goes to which names none, as name.namespace.
func defaultServiceName(m *manifests.Mesh) string {
	all := slices.DeleteFunc(slices.Clone(m.Services), func(s *manifests.Service) bool { return s.Demo })
	if len(all) == 0 {
		all = m.Services
	}
	for _, p := range m.Policies {
		for _, ref := range p.Spec.GetTargetRefs() {
			if s := m.Service(cmp.Or(ref.GetNamespace(), p.Namespace), ref.GetName()); ref.GetKind() == "Service" &&
				slices.Contains(all, s) {
				return s.Name + "." + s.Namespace
			}
		}
	}
	return all[0].Name + "." + all[0].Namespace
}

// newID makes an x-request-id.
func newRequestID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand does not fail
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
