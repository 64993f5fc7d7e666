package runner

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"k8s.io/cri-streaming/pkg/streaming/portforward"
	serveremote "k8s.io/cri-streaming/pkg/streaming/remotecommand"
	utilexec "k8s.io/utils/exec"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// These stream timeouts are the same as a kubelet's.
const (
	streamIdleTimeout     = 4 * time.Hour
	streamCreationTimeout = 30 * time.Second
)

// serveKubelet serves the part of the kubelet API that the API server calls on
// behalf of kubectl and istioctl, and returns its port. It does not require a
// client certificate, because it is reachable only from the test's network
// namespace.
func (r *Runner) serveKubelet(ctx context.Context) (port int, err error) {
	certificate := newSelfSignedCert()
	listener, err := net.Listen("tcp", net.JoinHostPort(r.Network.NodeIP().String(), "0"))
	if err != nil {
		return 0, err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /containerLogs/{namespace}/{pod}/{container}", r.serveLogs)
	for _, method := range []string{"GET", "POST"} { // WebSocket and SPDY
		mux.HandleFunc(method+" /portForward/{namespace}/{pod}", r.servePortForward)
		mux.HandleFunc(method+" /exec/{namespace}/{pod}/{container}", r.serveExec)
	}
	// The streaming protocols hijack the connection, which HTTP/2 does not
	// support.
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	server := &http.Server{
		Handler:           mux,
		Protocols:         protocols,
		ReadHeaderTimeout: streamCreationTimeout,
		TLSConfig:         &tls.Config{Certificates: []tls.Certificate{certificate}},
	}
	r.wg.Go(func() {
		if err := server.ServeTLS(listener, "", ""); !errors.Is(err, http.ErrServerClosed) {
			r.Logf("kubelet API: %v", err)
		}
	})
	context.AfterFunc(ctx, func() { _ = server.Close() }) // also closes the open connections
	return listener.Addr().(*net.TCPAddr).Port, nil
}

func (r *Runner) serveLogs(w http.ResponseWriter, request *http.Request) {
	file, err := os.Open(r.LogPath(request.PathValue("namespace"), request.PathValue("pod")))
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	defer func() { _ = file.Close() }()
	w.Header().Set("Content-Type", "text/plain")
	_, _ = io.Copy(w, file) // the client may have disconnected
}

func (r *Runner) servePortForward(w http.ResponseWriter, request *http.Request) {
	options, err := portforward.NewV4Options(request)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	name := request.PathValue("namespace") + "/" + request.PathValue("pod")
	portforward.ServePortForward(w, request, portForwarder{r}, name, "", options, streamIdleTimeout,
		streamCreationTimeout, portforward.SupportedProtocols)
}

func (r *Runner) serveExec(w http.ResponseWriter, request *http.Request) {
	options, err := serveremote.NewOptions(request)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	name := request.PathValue("namespace") + "/" + request.PathValue("pod")
	serveremote.ServeExec(w, request, containerExecutor{r}, name, "", request.PathValue("container"),
		request.URL.Query()["command"],
		options, streamIdleTimeout, streamCreationTimeout, serveremote.SupportedStreamingProtocols)
}

// A portForwarder connects streams to ports on a pod's loopback interface, as a
// kubelet does.
type portForwarder struct{ runner *Runner }

func (f portForwarder) PortForward(ctx context.Context, name, _ string, port int32, stream io.ReadWriteCloser) error {
	namespace, podName, _ := strings.Cut(name, "/")
	p := f.runner.findPod(namespace, podName)
	if p == nil {
		return fmt.Errorf("pod %s is not running on this node", name)
	}
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port)))
	p.mu.Lock()
	sandbox := p.sandbox
	p.mu.Unlock()
	var conn net.Conn
	var err error
	if sandbox == nil { // a mirror pod uses the node's network
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
	} else {
		conn, err = sandbox.Dial(ctx, address)
	}
	if err != nil {
		return err
	}
	// Close both directions when either one ends. That is sufficient for the
	// requests that tools send.
	done := make(chan struct{}, 2)
	go func() {
		_, _ = io.Copy(conn, stream)
		done <- struct{}{}
	}()
	go func() {
		_, _ = io.Copy(stream, conn)
		done <- struct{}{}
	}()
	<-done
	_ = conn.Close() // stops the other direction
	_ = stream.Close()
	return nil
}

// A containerExecutor runs additional commands in a running container.
type containerExecutor struct{ runner *Runner }

func (e containerExecutor) ExecInContainer(ctx context.Context, name string, _, containerName string, argv []string,
	in io.Reader, out, errOut io.WriteCloser, _ bool, _ <-chan serveremote.TerminalSize, _ time.Duration,
) error {
	namespace, podName, _ := strings.Cut(name, "/")
	sandbox, err := e.runner.Sandbox(namespace, podName)
	if err != nil {
		return err
	}
	p := e.runner.findPod(namespace, podName)
	if p == nil {
		return fmt.Errorf("pod %s is not running on this node", name)
	}
	for _, c := range p.containers {
		if c.spec.Name != containerName {
			continue
		}
		image, err := e.runner.lookupImage(c.spec.Image)
		if err != nil {
			return err
		}
		a := p.downwardValues()
		env, _, err := c.environment(a, image)
		if err != nil {
			return err
		}
		s := processSpec{rootDir: c.rootDir(), argv: argv, env: env, workingDir: "/", hostname: a.pod.Name}
		s.uid, s.gid = containerUser(a.pod, c.spec)
		p.mu.Lock()
		main := c.process
		p.mu.Unlock()
		if main == nil {
			return fmt.Errorf("container %s of pod %s is not running", containerName, name)
		}
		process, err := s.start(sandbox, in, out, errOut)
		if err != nil {
			return err
		}
		select {
		case <-process.done:
		case <-ctx.Done():
			process.kill()
		case <-main.done: // a container exits with its main process
			process.kill()
		}
		<-process.done
		if process.exitCode != 0 {
			return utilexec.CodeExitError{Err: fmt.Errorf("exit code %d", process.exitCode), Code: process.exitCode}
		}
		return nil
	}
	return fmt.Errorf("pod %s has no container %q", name, containerName)
}

// newSelfSignedCert creates the certificate of the kubelet API server. By
// default, the API server does not verify it.
func newSelfSignedCert() tls.Certificate { return testpki.SelfSigned(x509.Certificate{}).TLS() }
