//go:build envoy

package extauthz

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// An httpCheckResponse is a response of the HTTP authorization service.
type httpCheckResponse struct {
	Status  int                 `json:"status"`
	Headers map[string][]string `json:"headers"`
	Body    string              `json:"body"`
}

// An authzServer is a fake ext_authz service for one of the two compared
// proxies. The last segment of a request's path selects its response.
type authzServer struct {
	servicev3.UnimplementedAuthorizationServer
	grpcResponses     map[string]jsonObject
	httpResponses     map[string]httpCheckResponse
	mu                sync.Mutex
	checkRequestsByID map[string]string // keyed by the id query parameter
}

// parseCheckPath extracts two values from the path of a test request: the name
// of the response that the authorization service must send, and the request's
// ID.
func parseCheckPath(path string) (response, id string) {
	u, err := url.Parse(path)
	if err != nil {
		return "", ""
	}
	return u.Path[strings.LastIndexByte(u.Path, '/')+1:], u.Query().Get("id")
}

func (s *authzServer) recordRequest(id, checkRequest string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checkRequestsByID[id] += strings.ReplaceAll(checkRequest, id, "ID")
}

func (s *authzServer) receivedRequests() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.checkRequestsByID)
}

// Check implements the gRPC authorization service.
func (s *authzServer) Check(ctx context.Context, q *servicev3.CheckRequest) (*servicev3.CheckResponse, error) {
	a := q.GetAttributes()
	name, id := parseCheckPath(a.GetRequest().GetHttp().GetPath())
	q = proto.Clone(q).(*servicev3.CheckRequest)
	a = q.GetAttributes()
	if d := time.Since(a.GetRequest().GetTime().AsTime()); d > -time.Minute && d < time.Minute {
		a.GetRequest().Time = nil
	}
	if a.GetRequest().GetHttp().GetId() != "" {
		a.GetRequest().GetHttp().Id = "some"
	}
	if http := a.GetRequest().GetHttp(); http.GetHeaders()["x-envoy-auth-partial-body"] == "true" {
		http.Size = 0 // the size of a partial body depends on timing
	}
	if p := a.GetSource().GetAddress().GetSocketAddress(); p.GetPortValue() > 1024 {
		p.PortSpecifier = nil
	}
	text, err := protojson.Marshal(q)
	if err != nil {
		return nil, err
	}
	var sorted any
	if err = json.Unmarshal(text, &sorted); err == nil {
		text, err = json.Marshal(sorted)
	}
	if err != nil {
		return nil, err
	}
	s.recordRequest(id, string(text))
	if name == "hang" {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	response, ok := s.grpcResponses[name]
	if !ok {
		return nil, status.Error(codes.Unavailable, "no such answer")
	}
	r := &servicev3.CheckResponse{}
	return r, sidebyside.ToProto(response, r)
}

// ServeHTTP implements the HTTP authorization service.
func (s *authzServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, id := parseCheckPath(r.URL.RequestURI())
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	lines := []string{r.Method + " " + r.URL.RequestURI() + " " + r.Host + " length=" + fmt.Sprint(r.ContentLength)}
	for _, k := range slices.Sorted(maps.Keys(r.Header)) {
		lines = append(lines, k+"="+strings.Join(r.Header[k], "|"))
	}
	s.recordRequest(id, strings.Join(append(lines, string(body)), ";"))
	if name == "hang" {
		<-r.Context().Done()
		return
	}
	a, ok := s.httpResponses[name]
	if !ok {
		a.Status = http.StatusInternalServerError
	}
	w.Header().Set("Date", "now")
	for k, v := range a.Headers {
		w.Header()[http.CanonicalHeaderKey(k)] = v
	}
	w.WriteHeader(a.Status)
	_, _ = io.WriteString(w, a.Body) // the proxy sees any error
}
