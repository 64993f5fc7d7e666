// Helloworld is the lab's test application. It responds with its version and
// the request that it received.
//
//	:5000  /hello        HTTP/1.1 or h2c; ?wait=3s delays the second half of the response
//	       /anything     the same, under httpbin's path
//	       /productpage  the same, under a path of Istio's Bookinfo
//	       /reviews/     the same, under a path of Istio's Bookinfo
//	       /transfer     responds with as many bytes as the request has
//	       /websocket    echoes WebSocket messages
//	:5001                echoes bytes (TCP)
//	:5002                gRPC health service
//	:5003                sends the version and closes the connection (TCP)
//	:5004                the same as :5000, because a sidecar knows one protocol per port
//
// The PORT environment variable overrides port 5000. SHUTDOWN_DELAY is how long
// the program keeps serving after SIGTERM.
//
// "helloworld pause" and "helloworld sleep infinity" only wait, for pods that
// serve only as the source of client traffic. "helloworld version" prints the
// version.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string) error {
	switch {
	case len(args) == 0:
		return serve(ctx)
	case args[0] == "pause" || args[0] == "sleep":
		<-ctx.Done()
	case args[0] == "version":
		fmt.Println(os.Getenv("SERVICE_VERSION"))
	default:
		return fmt.Errorf("unknown command %q", args[0])
	}
	return nil
}

func serve(ctx context.Context) error {
	mux := http.NewServeMux()
	for _, path := range []string{"/hello", "/anything", "/productpage", "/reviews/"} {
		mux.HandleFunc(path, handleHello)
	}
	mux.HandleFunc("/transfer", func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, r.Body) // the client sees a short response
		_, _ = w.Write(make([]byte, n))
	})
	// Until the client disconnects.
	mux.Handle("/websocket", websocket.Server{Handler: func(c *websocket.Conn) { _, _ = io.Copy(c, c) }})
	server := &http.Server{
		Addr:              ":" + cmp.Or(os.Getenv("PORT"), "5000"),
		Handler:           mux,
		ReadHeaderTimeout: 5 * time.Second,
	}
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	second, err := net.Listen("tcp", ":5004")
	if err != nil {
		return err
	}
	go func() { _ = server.Serve(second) }() // until Shutdown
	go serveTCP(":5001", func(c net.Conn) { _, _ = io.Copy(c, c) })
	go serveTCP(":5003", func(c net.Conn) { fmt.Fprintln(c, os.Getenv("SERVICE_VERSION")) })
	go serveGRPC(":5002")
	log.Printf("version %s serves on %s", os.Getenv("SERVICE_VERSION"), server.Addr)
	go func() {
		<-ctx.Done()
		delay, _ := time.ParseDuration(os.Getenv("SHUTDOWN_DELAY")) // zero if it is not set
		time.Sleep(delay)
		// Two seconds are enough for the requests that a test leaves in flight.
		ending, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		_ = server.Shutdown(ending) // exiting closes any remaining connections
	}()
	if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// handleHello responds with the version, followed by the request line and the
// headers as received, one per line.
func handleHello(w http.ResponseWriter, r *http.Request) {
	// The body is not read, so a client can wait for the response before
	// sending it.
	fmt.Fprintf(w, "Hello version: %s, instance: %s\n", os.Getenv("SERVICE_VERSION"), os.Getenv("HOSTNAME"))
	if wait, err := time.ParseDuration(r.URL.Query().Get("wait")); err == nil {
		_ = http.NewResponseController(w).Flush() // the client may have disconnected
		time.Sleep(wait)
	}
	fmt.Fprintf(w, "%s %s %s\nhost: %s\nremote: %s\n", r.Method, r.RequestURI, r.Proto, r.Host, r.RemoteAddr)
	_ = r.Header.Write(w) // the client may have disconnected
}

// serveTCP calls serve for each connection to address, and then closes it.
func serveTCP(address string, serve func(net.Conn)) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	for {
		conn, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go func() {
			serve(conn)
			_ = conn.Close()
		}()
	}
}

func serveGRPC(address string) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer()
	healthv1.RegisterHealthServer(server, health.NewServer())
	log.Fatal(server.Serve(listener))
}
