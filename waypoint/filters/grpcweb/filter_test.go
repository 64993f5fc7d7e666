package grpcweb

import (
	"encoding/base64"
	"errors"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	grpcwebv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_web/v3"
)

const sampleGRPCFrame, emptyFrame = "\x00\x00\x00\x00\x03one", "\x00\x00\x00\x00\x00"

func encodeBase64(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

func startCall(t *testing.T, contentType string) (filter.HTTPFilter, *filter.Exchange) {
	f := MustCompile(t, NewHTTPCompiler(), "web", &grpcwebv3.GrpcWeb{})
	x := New("POST", "/s/m", "content-type: "+contentType, "accept: "+contentType, "content-length: 8")
	GetFakeCallbacks(x).Body = []byte("some")
	if f.Request(x) != filter.Continue {
		t.Error("Request() did not return Continue")
	}
	return f, x
}

// runResponseFilter passes response headers with the given status and content
// type through f and returns the resulting headers.
func runResponseFilter(f filter.HTTPFilter, x *filter.Exchange, status int, contentType string) *header.Fields {
	x.Response = &message.Head{Status: status}
	x.Response.Fields.Append("content-type", contentType)
	f.(filter.ResponseFilter).Response(x)
	return &x.Response.Fields
}

func TestTranslatesRequestAndResponse(t *testing.T) {
	trailer := "\x80\x00\x00\x00\x22grpc-status:0\r\ngrpc-message:fine\r\n"
	for contentType, body := range map[string]struct{ sent, want string }{
		"application/grpc-web+proto": {
			sampleGRPCFrame + emptyFrame, sampleGRPCFrame + emptyFrame + trailer,
		},
		"application/grpc-web-text": {
			encodeBase64(sampleGRPCFrame) + encodeBase64(emptyFrame),
			encodeBase64(sampleGRPCFrame) + encodeBase64(emptyFrame) + encodeBase64(trailer),
		},
		"application/grpc-web-text+proto": {
			encodeBase64(sampleGRPCFrame + emptyFrame),
			encodeBase64(sampleGRPCFrame) + encodeBase64(emptyFrame) + encodeBase64(trailer),
		},
	} {
		for _, n := range []int{1, 3, 7, 100} {
			f, x := startCall(t, contentType)
			if got, _ := RunBodyFilters(x, nil, splitChunks(body.sent, n)...); got != sampleGRPCFrame+
				emptyFrame {
				t.Errorf("%s in chunks of %d: forwarded body = %q, want the two gRPC frames", contentType, n, got)
			}
			for name, want := range map[string]string{
				"content-type": "application/grpc", "te": "trailers", "grpc-accept-encoding": "identity",
				"content-length": "",
			} {
				if got, _ := x.Request.Get(name); got != want {
					t.Errorf("%s: forwarded header %s = %q, want %q", contentType, name, got, want)
				}
			}
			h := runResponseFilter(f, x, 200, "application/grpc")
			trailers := &header.Fields{}
			trailers.Append("grpc-status", "0")
			trailers.Append("grpc-message", "fine")
			got, err := RunBodyFilters(x, trailers, splitChunks(sampleGRPCFrame+emptyFrame, n)...)
			if got != body.want || err != nil {
				t.Errorf("%s in pieces of %d: the client gets\n%q, want\n%q (%v)", contentType, n, got, body.want, err)
			} else if trailers.Len() > 0 {
				t.Errorf("%s in pieces of %d: got %d HTTP trailers, want none", contentType, n, trailers.Len())
			}
			if got, _ := h.Get("content-type"); strings.Contains(got,
				"text") != strings.Contains(contentType, "text") || !strings.HasSuffix(got, "+proto") {
				t.Errorf("%s: response content type = %s, want the request's encoding with +proto", contentType, got)
			}
			x.ClearFilterPrivateData()
		}
	}
}

func splitChunks(s string, n int) (chunks []string) {
	for ; len(s) > n; s = s[n:] {
		chunks = append(chunks, s[:n])
	}
	return append(chunks, s)
}

func TestInvalidBase64IsRejected(t *testing.T) {
	for body, want := range map[string]string{
		"AAA": "grpc_base_64_decode_failed_bad_size", "AAA*": "grpc_base_64_decode_failed",
		"AB==": "grpc_base_64_decode_failed", "": "",
	} {
		_, x := startCall(t, "application/grpc-web-text")
		_, err := RunBodyFilters(x, nil, body)
		var r *filter.Reply
		if errors.As(err, &r) != (want != "") || (r != nil && (r.Details != want || r.Status != 400)) {
			t.Errorf("body %q: error = %v, want details %q (a 400 reply unless empty)", body, err, want)
		}
	}
}

// TestNonGRPCResponseBecomesStatus verifies that an error page becomes a
// grpc-message header, and that no status is added to a response without a
// body.
func TestNonGRPCResponseBecomesStatus(t *testing.T) {
	f, x := startCall(t, "application/grpc-web")
	GetFakeCallbacks(x).BodyFilters = nil
	GetFakeCallbacks(x).Body = []byte("100 % überlastet")
	h := runResponseFilter(f, x, 503, "text/plain")
	for name, want := range map[string]string{
		"grpc-status": "14", "grpc-message": "100 %25 %C3%BCberlastet", "content-length": "0",
		"content-type": contentTypeBinary,
	} {
		if got, _ := h.Get(name); got != want {
			t.Errorf("header %s = %q, want %q", name, got, want)
		}
	}
	if got, err := RunBodyFilters(x, nil, "100 % überlastet"); got != "" || err != nil {
		t.Errorf("body = %q, %v, want it empty", got, err)
	}
	GetFakeCallbacks(x).Body = nil
	if h = runResponseFilter(f, x, 200, "application/grpc"); h.Len() != 1 {
		t.Errorf("response headers = %v, want exactly one", h.All())
	}
}

func TestOtherContentTypesPassUnchanged(t *testing.T) {
	for _, contentType := range []string{"application/grpc", "text/plain", "application/grpc-web+json"} {
		f, x := startCall(t, contentType)
		h := runResponseFilter(f, x, 200, "text/plain")
		if got, _ := x.Request.Get("content-type"); got != contentType || h.Len() != 1 {
			t.Errorf("content type %s became %s with response headers %v, want both unchanged",
				contentType, got, h.All())
		} else if len(GetFakeCallbacks(x).BodyFilters) > 0 {
			t.Errorf("content type %s: a body filter was added, want none", contentType)
		}
		x.ClearFilterPrivateData()
	}
}
