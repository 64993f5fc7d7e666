package grpcweb

import (
	"encoding/base64"
	"errors"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	grpcwebv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_web/v3"
)

const one, two = "\x00\x00\x00\x00\x03one", "\x00\x00\x00\x00\x00"

func encode(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

func call(t *testing.T, contentType string) (filter.HTTP, *filter.Exchange) {
	f := Build(t, HTTP(), "web", &grpcwebv3.GrpcWeb{})
	x := New("POST", "/s/m", "content-type: "+contentType, "accept: "+contentType, "content-length: 8")
	LifeOf(x).Body = []byte("some")
	if f.Request(x) != filter.Continue {
		t.Error("the request ends")
	}
	return f, x
}

// answers shows the filter an answer that has a body.
func answers(f filter.HTTP, x *filter.Exchange, status int, contentType string) *header.Fields {
	x.Response = &message.Head{Status: status}
	x.Response.Fields.Append("content-type", contentType)
	f.(filter.Responder).Response(x)
	return &x.Response.Fields
}

func TestCall(t *testing.T) {
	trailer := "\x80\x00\x00\x00\x22grpc-status:0\r\ngrpc-message:fine\r\n"
	for contentType, body := range map[string]struct{ sent, want string }{
		"application/grpc-web+proto":      {one + two, one + two + trailer},
		"application/grpc-web-text":       {encode(one) + encode(two), encode(one) + encode(two) + encode(trailer)},
		"application/grpc-web-text+proto": {encode(one + two), encode(one) + encode(two) + encode(trailer)},
	} {
		for _, n := range []int{1, 3, 7, 100} {
			f, x := call(t, contentType)
			if got, _ := Pass(x, nil, cut(body.sent, n)...); got != one+two {
				t.Errorf("%s in pieces of %d: the endpoint gets %q", contentType, n, got)
			}
			for name, want := range map[string]string{"content-type": "application/grpc", "te": "trailers", "grpc-accept-encoding": "identity", "content-length": ""} {
				if got, _ := x.Request.Get(name); got != want {
					t.Errorf("%s: the endpoint gets %s %q", contentType, name, got)
				}
			}
			h := answers(f, x, 200, "application/grpc")
			trailers := &header.Fields{}
			trailers.Append("grpc-status", "0")
			trailers.Append("grpc-message", "fine")
			got, err := Pass(x, trailers, cut(one+two, n)...)
			if got != body.want || err != nil || trailers.Len() > 0 {
				t.Errorf("%s in pieces of %d: the client gets\n%q, want\n%q (%v)", contentType, n, got, body.want, err)
			}
			if got, _ := h.Get("content-type"); strings.Contains(got, "text") != strings.Contains(contentType, "text") || !strings.HasSuffix(got, "+proto") {
				t.Errorf("%s: the answer is %s", contentType, got)
			}
			x.Forget()
		}
	}
}

func cut(s string, n int) (pieces []string) {
	for ; len(s) > n; s = s[n:] {
		pieces = append(pieces, s[:n])
	}
	return append(pieces, s)
}

func TestBadText(t *testing.T) {
	for body, want := range map[string]string{"AAA": "grpc_base_64_decode_failed_bad_size", "AAA*": "grpc_base_64_decode_failed", "AB==": "grpc_base_64_decode_failed", "": ""} {
		_, x := call(t, "application/grpc-web-text")
		_, err := Pass(x, nil, body)
		var r *filter.Reply
		if errors.As(err, &r) != (want != "") || r != nil && (r.Details != want || r.Status != 400) {
			t.Errorf("%q: %v", body, err)
		}
	}
}

// An error page becomes a grpc-message; a head that is all of the answer stays.
func TestAnswersThatAreNotGRPC(t *testing.T) {
	f, x := call(t, "application/grpc-web")
	LifeOf(x).Bodies, LifeOf(x).Body = nil, []byte("100 % überlastet")
	h := answers(f, x, 503, "text/plain")
	for name, want := range map[string]string{"grpc-status": "14", "grpc-message": "100 %25 %C3%BCberlastet", "content-length": "0", "content-type": typeBinary} {
		if got, _ := h.Get(name); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	if got, err := Pass(x, nil, "100 % überlastet"); got != "" || err != nil {
		t.Errorf("the body is %q (%v)", got, err)
	}
	LifeOf(x).Body = nil
	if h = answers(f, x, 200, "application/grpc"); h.Len() != 1 {
		t.Errorf("%v", h.All())
	}
}

func TestOthersPass(t *testing.T) {
	for _, contentType := range []string{"application/grpc", "text/plain", "application/grpc-web+json"} {
		f, x := call(t, contentType)
		h := answers(f, x, 200, "text/plain")
		if got, _ := x.Request.Get("content-type"); got != contentType || h.Len() != 1 || len(LifeOf(x).Bodies) > 0 {
			t.Errorf("%s becomes %s, the answer %v", contentType, got, h.All())
		}
		x.Forget()
	}
}
