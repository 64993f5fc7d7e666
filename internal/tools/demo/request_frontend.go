package demo

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"uuid"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/node"
)

// These request headers select the client, the destination and the JWT claims
// of a demo request. They are removed before the request is forwarded.
const (
	clientSelectionHeader  = "X-Demo-As" // service account: name or namespace/name
	serviceSelectionHeader = "X-Demo-To" // name or name.namespace, with optional :port
	// claimsHeader holds JSON claims, which the demo signs and sends as a
	// token.
	claimsHeader = "X-Demo-Claims"
)

// defaultListenAddr is the default address for test requests, as shown in the
// documentation.
const defaultListenAddr = "127.0.0.1:8080"

// A frontend is the demo's HTTP listener for test requests. It forwards each
// request through the waypoint as if a pod in the mesh had sent it.
type frontend struct {
	env      *runningDemo
	listener net.Listener
	server   *http.Server

	mu         sync.Mutex
	transports map[httpTransportKey]*http.Transport
}

// An httpTransportKey identifies the transport for one client pod and HTTP
// version.
type httpTransportKey struct {
	clientPodIP    netip.Addr
	serviceAccount manifests.ServiceAccount
	http2          bool
}

func newFrontend(d *runningDemo) (*frontend, error) {
	l, err := d.listen(d.opts.ListenAddr, defaultListenAddr)
	if err != nil {
		return nil, InputError{fmt.Errorf("cannot listen for requests: %w", err)}
	}
	f := &frontend{env: d, listener: l, transports: map[httpTransportKey]*http.Transport{}}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // gRPC clients require HTTP/2
	f.server = &http.Server{Handler: f, ReadHeaderTimeout: time.Minute, Protocols: protocols}
	f.server.DisableGeneralOptionsHandler = true
	go func() { _ = f.server.Serve(l) }() // returns when close is called
	return f, nil
}

func (f *frontend) addr() string { return f.listener.Addr().String() }

func (f *frontend) close() {
	_ = f.server.Close()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, t := range f.transports {
		t.CloseIdleConnections()
	}
}

// ServeHTTP forwards r through the waypoint. A request that arrives during
// startup waits until the waypoint is configured.
func (f *frontend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-f.env.ready:
	case <-r.Context().Done():
		return
	}
	m := f.env.mesh.Load()
	clientPod, err := findClientPod(m, r.Header.Get(clientSelectionHeader))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	to := cmp.Or(r.Header.Get(serviceSelectionHeader), hostIfServiceName(r.Host))
	service, port, err := findDestination(m, to)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	target := r.RequestURI
	if !strings.HasPrefix(target, "/") {
		target = r.URL.RequestURI() // the client uses the demo as an HTTP proxy
	}
	x := &loggedRequest{
		start:     time.Now(),
		clientPod: clientPod,
		service:   service,
		port:      port,
		method:    r.Method,
		uri:       target,
	}
	if text := r.Header.Get(claimsHeader); text != "" {
		rules := m.JWTRules(service)
		if target, err = f.env.tokenIssuer.addToken(r.Header, target, rules, text); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		x.signedToken = true
		x.ignoredToken = len(rules) == 0
	}
	r.Header.Del(claimsHeader)
	r.Header.Del(clientSelectionHeader)
	r.Header.Del(serviceSelectionHeader)
	if r.Header.Get("X-Request-Id") == "" {
		r.Header.Set("X-Request-Id", uuid.NewV4().String())
	}
	x.requestID = r.Header.Get("X-Request-Id")
	f.env.traceCollector.expectSpan()
	proxy := &httputil.ReverseProxy{
		Transport: f.transportFor(clientPod, r.ProtoMajor == 2),
		Rewrite: func(p *httputil.ProxyRequest) {
			// ReverseProxy has removed headers and query parameters. A client in
			// the mesh would send them.
			p.Out.Header = p.In.Header.Clone()
			p.Out.URL = requestURL(p.In.URL, target, service, port)
			p.Out.Host = cmp.Or(hostIfServiceName(r.Host), hostHeader(to, service, port))
		},
		ModifyResponse: func(resp *http.Response) error {
			x.status = resp.StatusCode
			x.respondingPod = resp.Header.Get(node.RespondingPodHeader)
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			x.err = err
			http.Error(w, err.Error(), http.StatusBadGateway)
		},
		FlushInterval: -1, // a client in the mesh gets each part as it arrives
	}
	completed := false
	defer func() { // ReverseProxy panics to abort an incomplete response
		x.latency = time.Since(x.start)
		if !completed {
			x.err = cmp.Or(r.Context().Err(), errIncompleteResponse)
		}
		f.env.report(x)
	}()
	serveDuplex(proxy, w, r)
	completed = true
}

var errIncompleteResponse = errors.New("the response is incomplete")

// isTCPPort reports whether the waypoint forwards the given port of s without
// parsing HTTP.
func isTCPPort(s *manifests.Service, port uint16) bool {
	p := s.Port(port)
	return p != nil && p.Protocol == mesh.TCP
}

// requestURL returns the URL that sends target, the path and query of in,
// verbatim to a port of s.
func requestURL(in *url.URL, target string, s *manifests.Service, port uint16) *url.URL {
	out := &url.URL{Scheme: "http", Host: netip.AddrPortFrom(s.VIP, port).String(), Path: in.Path, RawPath: in.RawPath}
	if p := s.Port(port); p != nil && p.TLS {
		out.Scheme = "https"
	}
	var path string
	path, out.RawQuery, out.ForceQuery = strings.Cut(target, "?")
	if !strings.HasPrefix(path, "//") { // in Opaque, that would start a host
		out.Opaque = path
	}
	return out
}

// hostHeader returns the Host header of a client that calls a port of s by the
// name in to, which may be empty. Clients omit the scheme's default port.
func hostHeader(to string, s *manifests.Service, port uint16) string {
	name, _, _ := strings.Cut(cmp.Or(to, s.Name), ":")
	useTLS := s.Port(port) != nil && s.Port(port).TLS
	if (port == 80 && !useTLS) || (port == 443 && useTLS) {
		return name
	}
	return fmt.Sprintf("%s:%d", name, port)
}

// transportFor returns the transport for requests from clientPod. Each of its
// connections is an HBONE tunnel through the waypoint.
func (f *frontend) transportFor(clientPod *manifests.Pod, http2 bool) *http.Transport {
	f.mu.Lock()
	defer f.mu.Unlock()
	t := f.transports[httpTransportKey{clientPod.IP, clientPod.ServiceAccount, http2}]
	if t == nil {
		d := f.env
		waypoint := manifests.ServiceAccount(d.mesh.Load().Waypoint).Principal()
		protocols := new(http.Protocols)
		protocols.SetHTTP1(!http2)
		protocols.SetUnencryptedHTTP2(http2)
		t = &http.Transport{
			Protocols:          protocols,
			DisableCompression: true, // pass the pod's response on unchanged
			IdleConnTimeout:    time.Minute,
			// curl waits equally long for a server that ignores Expect.
			ExpectContinueTimeout: time.Second,
			TLSClientConfig: &tls.Config{
				InsecureSkipVerify: true,
			},
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return d.clientNode.OpenTunnel(ctx, clientPod, netip.AddrPortFrom(d.waypointPodIP, 15008),
					waypoint, address)
			},
		}
		f.transports[httpTransportKey{clientPod.IP, clientPod.ServiceAccount, http2}] = t
	}
	return t
}

// defaultClientAccount is the service account that sends requests that do not
// name a client, provided that the account exists.
const defaultClientAccount = "curl"

// findClientPod returns a pod that runs as the named service account, and
// creates one if the manifests have none. If name is empty, it returns the pod
// of the account "curl", or else the first pod that is not behind a Service.
func findClientPod(m *manifests.Mesh, name string) (*manifests.Pod, error) {
	ns, account, ok := strings.Cut(name, "/")
	if !ok {
		ns = ""
		account = name
	}
	serves := map[manifests.ServiceAccount]bool{}
	for _, s := range m.Services {
		for _, p := range m.Endpoints(s) {
			serves[p.ServiceAccount] = true
		}
	}
	var first *manifests.Pod
	for _, p := range m.Pods {
		switch {
		case name != "" && p.ServiceAccount.Name == account && (ns == "" || p.ServiceAccount.Namespace == ns):
			return p, nil
		case name == "" && p.ServiceAccount.Name == defaultClientAccount:
			return p, nil
		case first == nil && p.UsesHBONE && !p.Generated && !serves[p.ServiceAccount]:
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
	a := manifests.ServiceAccount{Namespace: cmp.Or(ns, "default"), Name: account}
	if !a.IsValid() {
		return nil, fmt.Errorf("%s: invalid service account %q; expected NAME or NAMESPACE/NAME in lowercase",
			clientSelectionHeader, name)
	}
	return manifests.NewClient(a), nil
}

// hostIfServiceName returns host if it could name a Service. It returns "" for
// localhost and IP addresses, which refer to the demo's own listener.
func hostIfServiceName(host string) string {
	name := host
	if h, _, err := net.SplitHostPort(host); err == nil {
		name = h
	}
	if name == "localhost" || net.ParseIP(strings.Trim(name, "[]")) != nil {
		return ""
	}
	return host
}

// findDestination returns the Service and port of a destination such as "cart"
// or "cart:80", among the Services that use the waypoint. If the destination is
// empty, it uses the Service chosen by defaultServiceName. If the destination
// has no port, it uses the Service's first port.
func findDestination(m *manifests.Mesh, to string) (*manifests.Service, uint16, error) {
	name, port := to, uint16(0)
	if to == "" {
		name = defaultServiceName(m)
	}
	if host, text, err := net.SplitHostPort(to); err == nil {
		n, err := strconv.ParseUint(text, 10, 16)
		if err != nil {
			return nil, 0, fmt.Errorf("%s: invalid port %q", serviceSelectionHeader, text)
		}
		name = host
		port = uint16(n)
	}
	i := slices.IndexFunc(m.Services, func(s *manifests.Service) bool {
		fqdn := s.Host()
		return name == "" || name == s.Name || name == fqdn ||
			(strings.HasPrefix(name, s.Name+"."+s.Namespace) && strings.HasPrefix(fqdn+".", name+"."))
	})
	if i < 0 {
		var names []string
		for _, s := range m.Services {
			names = append(names, s.Name+"."+s.Namespace)
		}
		return nil, 0,
			fmt.Errorf("%s: no service %q uses the waypoint; available services: %v", serviceSelectionHeader, to, names)
	}
	s := m.Services[i]
	if port == 0 && len(s.Ports) > 0 {
		port = s.Ports[0].Number
	}
	return s, port, nil
}

// defaultServiceName returns the Service, as "name.namespace", that receives
// demo requests without an explicit destination. It is the first Service that a
// policy targets, or the first Service if no policy targets one. The demo's
// built-in Services are considered only if the user defined none.
func defaultServiceName(m *manifests.Mesh) string {
	all := slices.DeleteFunc(slices.Clone(m.Services), func(s *manifests.Service) bool { return s.BuiltIn })
	if len(all) == 0 {
		all = m.Services
	}
	for _, p := range m.Policies {
		for _, ref := range p.Spec.GetTargetRefs() {
			s := m.Service(cmp.Or(ref.GetNamespace(), p.Namespace), ref.GetName())
			if ref.GetKind() == "Service" && slices.Contains(all, s) {
				return s.Name + "." + s.Namespace
			}
		}
	}
	return all[0].Name + "." + all[0].Namespace
}
