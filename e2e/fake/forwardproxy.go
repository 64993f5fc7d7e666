package fake

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
)

// serveForwardProxy accepts tunnels by CONNECT or POST, over HTTP/1.1 or
// HTTP/2. It writes the request's method and target into the tunnel, and then
// echoes the client's bytes. It denies targets that start with "denied".
func serveForwardProxy(_ *Pod, l net.Listener) {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	server := &http.Server{Protocols: protocols, Handler: http.HandlerFunc(handleProxyTunnel)}
	_ = server.Serve(l) // returns when the pod stops
	_ = server.Close()
}

func handleProxyTunnel(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	greeting := r.Method + " " + r.Host + ";"
	switch {
	case strings.HasPrefix(r.Host, "denied"):
		http.Error(w, "denied", http.StatusForbidden)
		return
	case r.ProtoMajor == 2:
		greeting = "HTTP/2 " + greeting
	case r.Method == http.MethodConnect:
		c, buffered, err := control.Hijack()
		if err != nil {
			return
		}
		defer func() { _ = c.Close() }()
		fmt.Fprint(c, "HTTP/1.1 200 OK\r\n\r\n", greeting)
		_, _ = io.Copy(c, buffered)
		return
	}
	_ = control.EnableFullDuplex() // HTTP/2 is always full duplex
	chunk := []byte(greeting)
	for buffer := make([]byte, 4096); ; {
		if _, err := w.Write(chunk); err != nil || control.Flush() != nil {
			return
		}
		n, err := r.Body.Read(buffer)
		chunk = buffer[:n]
		if n == 0 && err != nil {
			return
		}
	}
}
