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

// README's first screen works in a fresh clone: the demo is asked from its first moment, answers as the page says, and ends by Ctrl-C.
func TestReadmeQuickStart(t *testing.T) {
	page, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	screen, _, _ := strings.Cut(string(page), "## Performance")
	for _, want := range []string{
		"git clone https://github.com/gowaypoint/gowaypoint && cd gowaypoint\nmake demo\n", "\nmake build ",
	} {
		if !strings.Contains(screen, want) {
			t.Fatalf("the page does not say %q", want)
		}
	}
	clone := t.TempDir() + "/gowaypoint"
	mustRun(t, "git", "-c", "safe.directory=*", "clone", "--quiet", checkoutRoot(t), clone)

	var demoOutput strings.Builder
	demo := exec.CommandContext(t.Context(), "make", "demo")
	demo.Dir, demo.Stdout, demo.Stderr = clone, &demoOutput, &demoOutput
	demo.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as on a terminal, Ctrl-C is for all of them
	if err := demo.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(-demo.Process.Pid, syscall.SIGKILL) }() // after a failure; otherwise nobody is left
	requests := regexp.MustCompile(
		`(?m)^curl (?:-X (\w+) )?(http://127\.0\.0\.1:8080\S*) +# (\d+): (.*)$`).FindAllStringSubmatch(screen, -1)
	if len(requests) != 2 {
		t.Fatalf("the page has %d requests", len(requests))
	}
	for _, r := range requests {
		if got := awaitResponse(t, r[1], r[2]); !strings.HasPrefix(got, r[3]+" ") ||
			r[3] != "200" && !strings.Contains(got, r[4]) {
			t.Errorf("%s: %s", r[0], got)
		}
	}
	if err := syscall.Kill(-demo.Process.Pid, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	_ = demo.Wait() // make ends by the signal
	if text := demoOutput.String(); strings.Contains(text, "panic") || strings.Contains(text, "\nError") {
		t.Errorf("it ends with\n%s", text)
	}
	if out, err := runInDir(t, clone, nil, "make", "build"); err != nil {
		t.Fatal(out, err)
	}
	if got := mustRun(t, clone+"/bin/waypoint", "--version"); !strings.HasPrefix(got, "gowaypoint ") {
		t.Error(got)
	}
}

// answer is the first that comes, with its status.
func awaitResponse(t *testing.T, method, url string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute) // a build from nothing
	defer cancel()
	for {
		r, err := http.NewRequestWithContext(ctx, method, url, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			if ctx.Err() != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
			continue
		}
		body := make([]byte, 1000)
		n, _ := resp.Body.Read(body) // the beginning will do
		_ = resp.Body.Close()
		return fmt.Sprintf("%d %s", resp.StatusCode, body[:n])
	}
}
