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

// Server is a running server. Stop ends it.
type Server struct {
	// URL is http://127.0.0.1:port.
	URL string

	cmd    *exec.Cmd
	dir    string
	exited chan struct{}
}

var readyLinePattern = regexp.MustCompile(`Serving HTTP at \S+ - (http://\S+?)/\s`)

// Start runs a server on a free port of 127.0.0.1 and returns when it answers, ten seconds later on a small machine.
func Start(ctx context.Context) (*Server, error) {
	jar, err := Jar(ctx)
	if err != nil {
		return nil, err
	}
	s := &Server{exited: make(chan struct{})}
	if s.dir, err = os.MkdirTemp("", "zipkin-"); err != nil {
		return nil, err
	}
	path := filepath.Join(s.dir, "log")
	log, err := os.Create(path) //nolint:gosec // our own
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	defer func() { _ = log.Close() }()       // the child has its own
	s.cmd = exec.Command("java", "-Xmx256m", //nolint:gosec,noctx // it outlives ctx; Stop ends it
		"-XX:TieredStopAtLevel=1", "-jar", jar, // most of its time is the start: no code is worth optimising
		"--armeria.ports[0].ip=127.0.0.1") // and the port is a free one
	s.cmd.Env = append(os.Environ(), "SELF_TRACING_ENABLED=false", "STORAGE_TYPE=mem")
	s.cmd.Stdout, s.cmd.Stderr = log, log
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // it does not outlive a test that was killed
	if err := s.cmd.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	go func() {
		_ = s.cmd.Wait() // it was killed, or the log says why
		close(s.exited)
	}()
	for {
		text, err := os.ReadFile(path) //nolint:gosec // our own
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
			err = errors.New("it has ended")
		case <-ctx.Done():
			err = ctx.Err()
		}
		s.Stop()
		return nil, fmt.Errorf("the Zipkin server does not start: %w\n%s", err, text)
	}
}

// Stop kills the server: it has nothing to lose.
func (s *Server) Stop() {
	_ = s.cmd.Process.Kill() // it may have ended
	<-s.exited
	_ = os.RemoveAll(s.dir) // the system cleans its temporary directory
}
