package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestReadmeQuickStart runs the README's first commands in a fresh clone. It
// sends requests to the demo as soon as the demo starts, expects the documented
// responses, and stops the demo with Ctrl-C.
func TestReadmeQuickStart(t *testing.T) {
	page, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	screen, _, _ := strings.Cut(string(page), "## Performance")
	for _, want := range []string{"```\nmake demo\n```", "\nmake build "} {
		if !strings.Contains(screen, want) {
			t.Fatalf("the README does not contain %q", want)
		}
	}
	clone := t.TempDir() + "/gowaypoint"
	mustRun(t, "git", "-c", "safe.directory=*", "clone", "--quiet", checkoutRoot(t), clone)

	demo := startDemo(t, clone, "make demo")
	requests := regexp.MustCompile(
		`(?m)^curl (?:-X (\w+) )?(http://127\.0\.0\.1:8080\S*) +# (\d+): (.*)$`).FindAllStringSubmatch(screen, -1)
	if len(requests) != 2 {
		t.Fatalf("the README has %d example requests, want 2", len(requests))
	}
	for _, r := range requests {
		got := awaitResponse(demo.running, t, r[1], r[2])
		if !strings.HasPrefix(got, r[3]+" ") || (r[3] != "200" && !strings.Contains(got, r[4])) {
			t.Errorf("response to %s = %s, want %v %v", r[0], got, r[3], r[4])
		}
	}
	checkReadmeExamples(t, screen, clone, demo.outputFile)
	demo.stop(t)
	checkReadmePolicyEdit(t, screen, clone)
	if out, err := runInDir(t, clone, nil, "make", "build"); err != nil {
		t.Fatalf("make build failed: %v\n%v", err, out)
	}
	if got := mustRun(t, clone+"/bin/waypoint", "--version"); !strings.HasPrefix(got, "gowaypoint ") {
		t.Errorf(`waypoint --version = %q, want the prefix "gowaypoint "`, got)
	}
}

// A demoProcess is a demo that runs as it would in a terminal.
type demoProcess struct {
	pid        int
	outputFile string
	running    context.Context // canceled when the demo exits
}

func startDemo(t *testing.T, clone, command string) *demoProcess {
	t.Helper()
	output, err := os.Create(t.TempDir() + "/output")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = output.Close() }()
	demo := exec.CommandContext(t.Context(), "bash", "-c", command)
	demo.Dir = clone
	demo.Stdout = output
	demo.Stderr = output
	demo.Env = append(os.Environ(), "TMPDIR="+t.TempDir()) // the demo keeps its log file
	demo.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C signals the whole process group
	if err := demo.Start(); err != nil {
		t.Fatal(err)
	}
	// Only needed if the test fails.
	t.Cleanup(func() { _ = syscall.Kill(-demo.Process.Pid, syscall.SIGKILL) })
	running, exited := context.WithCancelCause(t.Context())
	go func() {
		_ = demo.Wait() // make always fails, because a signal stops it
		text, _ := os.ReadFile(output.Name())
		exited(fmt.Errorf("the demo exited with this output:\n%s", text))
	}()
	return &demoProcess{demo.Process.Pid, output.Name(), running}
}

// stop presses Ctrl-C.
func (d *demoProcess) stop(t *testing.T) {
	t.Helper()
	if err := syscall.Kill(-d.pid, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	select {
	case <-d.running.Done():
	case <-time.After(2 * time.Minute):
		t.Fatalf("the demo is still running after Ctrl-C, want it stopped:\n%s", readFile(t, d.outputFile))
	}
	if text := mustRun(t, "cat", d.outputFile); strings.Contains(text, "panic") || strings.Contains(text, "\nError") {
		t.Errorf("the demo's output has a panic or an error:\n%s", text)
	}
}

// checkReadmePolicyEdit runs the commands that make the demo allow POST.
func checkReadmePolicyEdit(t *testing.T, readme, clone string) {
	t.Helper()
	commands := regexp.MustCompile(
		`(?m)^(bin/waypoint demo --init .*)$(?s:.*?)^(sed .*)\n(.*curl -X POST (\S+)) +# 200`).FindStringSubmatch(readme)
	if commands == nil {
		t.Fatal("the README does not show how to edit the policy")
	}
	start, edit, request, url := commands[1], commands[2], commands[3], commands[4]
	demo := startDemo(t, clone, start)
	if got := awaitResponse(demo.running, t, http.MethodPost, url); !strings.HasPrefix(got, "403 ") {
		t.Fatalf("response to POST before the edit = %s, want 403", got)
	}
	if out, err := runInDir(t, clone, nil, "sh", "-c", edit); err != nil {
		t.Fatalf("%s failed: %v\n%s", edit, err, out)
	}
	awaitOutput(t, clone, request, "Hello version: v")
	demo.stop(t)
}

// awaitOutput repeats a command until it prints want.
func awaitOutput(t *testing.T, dir, command, want string) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		out, err := runInDir(t, dir, nil, "sh", "-c", command)
		if err == nil && strings.Contains(out, want) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s printed %s (error: %v), want %s", command, out, err, want)
		}
	}
}

// checkReadmeExamples runs the commands for a trace, a metric, the library and a
// conformance test, while the demo runs and writes to bannerFile.
func checkReadmeExamples(t *testing.T, readme, clone, bannerFile string) {
	t.Helper()
	examples := regexp.MustCompile(
		`(?m)^((?:curl http://127\.0\.0\.1:15|go run ).*?) +# (.*)$`).FindAllStringSubmatch(readme, -1)
	if len(examples) != 3 {
		t.Fatalf("the README has %d examples of a trace, a metric and the library, want 3", len(examples))
	}
	for _, example := range examples {
		// A reader pastes the commands as one block, so they get no second try.
		command, want := example[1], example[2]
		if out, err := runInDir(t, clone, nil, "sh", "-c", command); err != nil || !strings.Contains(out, want) {
			t.Errorf("%s printed %s (error: %v), want %s", command, out, err, want)
		}
	}
	_, snippet, _ := strings.Cut(readme, "```go\n")
	snippet, _, _ = strings.Cut(snippet, "```")
	source := mustRun(t, "cat", clone+"/docs/examples/library/main.go")
	if !strings.Contains(strings.ReplaceAll(source, "\n\t", "\n"), snippet) {
		t.Errorf("the library example does not contain the README's code:\n%s", snippet)
	}
	verify := mustRun(t, "sed", "-n", "s/^  verify //p", bannerFile)
	if out := mustRun(t, "sh", "-c", verify); !strings.Contains(out, " 0 decided differently, 0 failed") {
		t.Errorf("%s printed %s, want a passing result", verify, out)
	}
}

// awaitResponse retries a request until it gets a response, and returns the
// status followed by the start of the body.
func awaitResponse(ctx context.Context, t *testing.T, method, url string) string {
	t.Helper()
	// Enough for a build with an empty cache.
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	for {
		r, err := http.NewRequestWithContext(ctx, method, url, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			if ctx.Err() != nil {
				t.Fatalf("no response from %s: %v", url, context.Cause(ctx))
			}
			time.Sleep(time.Millisecond)
			continue
		}
		body := make([]byte, 1000)
		n, _ := resp.Body.Read(body) // the start of the body is enough
		_ = resp.Body.Close()
		return fmt.Sprintf("%d %s", resp.StatusCode, body[:n])
	}
}
