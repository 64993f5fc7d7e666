package lab

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// A controlPlaneProcess is a running control plane component whose output goes
// to a log file.
type controlPlaneProcess struct {
	name    string
	logFile string
	cmd     *exec.Cmd
	done    chan struct{}
}

// logDir holds the logs of all control plane processes.
var logDir = filepath.Join(stateDir, "logs")

// startProcess starts cmd and appends its output to the log file for name, so
// that the log survives restarts.
func startProcess(name string, cmd *exec.Cmd) (*controlPlaneProcess, error) {
	p := &controlPlaneProcess{
		name:    name,
		logFile: filepath.Join(logDir, name+".log"),
		cmd:     cmd,
		done:    make(chan struct{}),
	}
	if err := os.MkdirAll(logDir, 0o755); err != nil {
		return nil, err
	}
	out, err := os.OpenFile(p.logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	cmd.Stdout = out
	cmd.Stderr = out
	err = cmd.Start()
	if closeErr := out.Close(); err == nil { // the child has a copy of the descriptor
		err = closeErr
	}
	if err != nil {
		return nil, fmt.Errorf("starting %s: %w", name, err)
	}
	go func() {
		_ = cmd.Wait() // the exit status is irrelevant
		close(p.done)
	}()
	return p, nil
}

// kill sends SIGKILL and waits for the process to exit.
func (p *controlPlaneProcess) kill() {
	_ = p.cmd.Process.Kill() // the process may have exited
	<-p.done
}

// stop sends SIGTERM, and kills the process if it has not exited after five
// seconds.
func (p *controlPlaneProcess) stop() {
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // the process may have exited
	select {
	case <-p.done:
	case <-time.After(5 * time.Second):
		p.kill()
	}
}

// waitForHTTPOK polls url until it responds with 200. It returns an error after
// timeout, or as soon as the process exits.
func (p *controlPlaneProcess) waitForHTTPOK(client *http.Client, url string, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for {
		err := checkHTTPOK(client, url)
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s is not ready after %v: %w (log: %s)", p.name, timeout, err, p.logTail())
		}
		select {
		case <-p.done:
			return fmt.Errorf("%s exited: %s", p.name, p.logTail())
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func checkHTTPOK(client *http.Client, url string) error {
	resp, err := client.Get(url)
	if err != nil {
		return err
	}
	if err := resp.Body.Close(); err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}

// logTail returns the last 3000 bytes of the process's log.
func (p *controlPlaneProcess) logTail() string { return readFileTail(p.logFile, 3000) }

func readFileTail(file string, n int) string {
	data, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	if len(data) > n {
		data = data[len(data)-n:]
	}
	return string(data)
}
