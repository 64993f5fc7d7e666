package fake

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
)

// serveExtAuthz runs an external authorization service like the one in Istio's
// samples, with gRPC and HTTP on the same port. It allows requests that have
// the header "x-ext-authz: allow", and TCP connections from the service account
// sleep.
func serveExtAuthz(_ *Pod, l net.Listener) {
	overGRPC := grpc.NewServer()
	servicev3.RegisterAuthorizationServer(overGRPC, extAuthzService{})
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	s := &http.Server{Protocols: protocols,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
				overGRPC.ServeHTTP(w, r)
				return
			}
			w.Header().Set("X-Ext-Authz-Path", r.URL.Path)
			if r.Header.Get("X-Ext-Authz") == "allow" {
				w.Header().Set("X-Ext-Authz-Check-Result", "allowed")
				return
			}
			w.Header().Set("X-Ext-Authz-Check-Result", "denied")
			w.WriteHeader(http.StatusForbidden)
			_, _ = io.WriteString(w, "denied by ext_authz") // the proxy may have disconnected
		})}
	_ = s.Serve(l) // returns when the listener closes
}

type extAuthzService struct {
	servicev3.UnimplementedAuthorizationServer
}

func (extAuthzService) Check(_ context.Context, q *servicev3.CheckRequest) (*servicev3.CheckResponse, error) {
	a := q.GetAttributes()
	http := a.GetRequest().GetHttp()
	result := []*corev3.HeaderValueOption{
		{Header: &corev3.HeaderValue{Key: "x-ext-authz-check-result", Value: "allowed"}},
	}
	if http.GetHeaders()["x-ext-authz"] == "allow" ||
		(http == nil && strings.HasSuffix(a.GetSource().GetPrincipal(), "/sa/sleep")) {
		return &servicev3.CheckResponse{
			HttpResponse: &servicev3.CheckResponse_OkResponse{OkResponse: &servicev3.OkHttpResponse{Headers: result}},
		}, nil
	}
	result[0].Header.Value = "denied"
	return &servicev3.CheckResponse{Status: &status.Status{Code: 7},
		HttpResponse: &servicev3.CheckResponse_DeniedResponse{
			DeniedResponse: &servicev3.DeniedHttpResponse{Headers: result, Body: "denied by ext_authz"}}}, nil
}
