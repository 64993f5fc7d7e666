package zipkin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"time"
)

// A Server is a running Zipkin server. Call [Server.Stop] to stop it.
type Server struct {
	// URL is the server's base URL, in the form http://127.0.0.1:port.
	URL string

	cmd    *exec.Cmd
	dir    string
	exited chan struct{}
}

var readyLinePattern = regexp.MustCompile(`Serving HTTP at \S+ - (http://\S+?)/\s`)

// Start runs a Zipkin server on a free port of 127.0.0.1 and returns when it is
// serving. That takes about ten seconds on a small machine.
func Start(ctx context.Context) (*Server, error) {
	jar, err := FindOrDownloadServerJar(ctx)
	if err != nil {
		return nil, err
	}
	s := &Server{exited: make(chan struct{})}
	if s.dir, err = os.MkdirTemp("", "zipkin-"); err != nil {
		return nil, err
	}
	path := filepath.Join(s.dir, "log")
	log, err := os.Create(path)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	defer func() { _ = log.Close() }()       // the child has a copy of the descriptor
	s.cmd = exec.Command("java", "-Xmx256m", // outlives ctx and is ended by Stop
		"-XX:TieredStopAtLevel=1", "-jar", jar, // startup dominates, so skip JIT optimization
		"--armeria.ports[0].ip=127.0.0.1") // Zipkin picks a free port
	s.cmd.Env = append(os.Environ(), "SELF_TRACING_ENABLED=false", "STORAGE_TYPE=mem")
	s.cmd.Stdout = log
	s.cmd.Stderr = log
	// Exit if the test process is killed.
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.cmd.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	go func() {
		_ = s.cmd.Wait() // killed by Stop, or the log has the cause
		close(s.exited)
	}()
	for {
		text, err := os.ReadFile(path)
		if err == nil {
			if found := readyLinePattern.FindSubmatch(append(text, ' ')); found != nil {
				s.URL = string(found[1])
				return s, nil
			}
		}
		select {
		case <-time.After(50 * time.Millisecond):
			continue
		case <-s.exited:
			err = errors.New("the process exited")
		case <-ctx.Done():
			err = ctx.Err()
		}
		s.Stop()
		return nil, fmt.Errorf("starting the Zipkin server: %w\n%s", err, text)
	}
}

// Stop kills the server, which has no state worth saving, and removes its
// files.
func (s *Server) Stop() {
	_ = s.cmd.Process.Kill() // the server may have exited
	<-s.exited
	_ = os.RemoveAll(s.dir) // the OS cleans up if this fails
}
