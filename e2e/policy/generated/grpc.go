package generated

import (
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"strings"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// exchangeGRPC is like exchange, for a gRPC call. It returns the HTTP status that
// corresponds to a denial's gRPC status.
func exchangeGRPC(tunnel net.Conn, f *flow) (arrival string, status int) {
	conn, err := new(http2.Transport).NewClientConn(tunnel)
	if err != nil {
		return "", 0
	}
	defer func() { _ = conn.Close() }()
	request := testutil.Must(http.NewRequest(http.MethodPost, "http://"+f.Host+f.Path, nil))
	maps.Copy(request.Header, f.Header)
	request.Header.Set("content-type", "application/grpc")
	response, err := conn.RoundTrip(request)
	if err != nil {
		return "", 0
	}
	defer func() { _ = response.Body.Close() }()
	statuses := map[string]int{"0": http.StatusOK, "7": http.StatusForbidden, "16": http.StatusUnauthorized}
	return response.Header.Get("arrival"), cmp.Or(statuses[response.Header.Get("grpc-status")], http.StatusBadGateway)
}

// reportGRPC is like report, for HTTP/2. The part of the preface that looks like a
// request has been read from in.
func reportGRPC(conn net.Conn, in io.Reader, a arrival) {
	start := strings.TrimSuffix(http2.ClientPreface, "SM\r\n\r\n")
	conn = replayedConn{conn, io.MultiReader(strings.NewReader(start), in)}
	respond := func(w http.ResponseWriter, r *http.Request) {
		call := a
		call.Host = r.Host
		call.Path = r.RequestURI
		call.Header = r.Header
		w.Header().Set("arrival", string(testutil.Must(json.Marshal(call))))
		w.Header().Set("content-type", "application/grpc")
		w.Header().Set("grpc-status", "0")
	}
	new(http2.Server).ServeConn(conn, &http2.ServeConnOpts{Handler: http.HandlerFunc(respond)})
}

// A replayedConn is a connection whose input comes from a reader.
type replayedConn struct {
	net.Conn
	in io.Reader
}

func (c replayedConn) Read(b []byte) (int, error) { return c.in.Read(b) }
