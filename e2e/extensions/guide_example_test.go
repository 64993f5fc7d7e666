package extensions

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// markdownFileBlockPattern matches a Markdown code block that has a file name
// after its language.
var markdownFileBlockPattern = regexp.MustCompile("(?ms)^```[a-z]+ ([a-z.]+)$\n(.*?)^```$")

// TestGuideExampleRunsInDemo verifies that the first program in the extensions
// guide applies its filter, in the demo, to the Service that the WasmPlugin
// names.
func TestGuideExampleRunsInDemo(t *testing.T) {
	root, err := filepath.Abs("../..")
	testutil.NoError(t, err)
	read := func(name string) string {
		b, err := os.ReadFile(filepath.Join(root, name)) // a file in this repository
		testutil.NoError(t, err)
		return string(b)
	}
	dir := t.TempDir()
	write := func(name, text string) {
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	// In a workspace, the gowaypoint module has no version, just as in its own
	// directory. The build can therefore reuse the packages that were compiled
	// there.
	language := regexp.MustCompile(`(?m)^go .*\n`).FindString(read("go.mod"))
	write("go.mod", "module example.com/reader\n"+language)
	write("go.work", fmt.Sprintf("%suse .\nuse %q\n", language, root))
	for _, f := range markdownFileBlockPattern.FindAllStringSubmatch(read("docs/guides/extensions.md"), -1) {
		write(f[1], f[2])
	}
	build := exec.Command("go", "build", "-o", "reader", ".")
	build.Dir, build.Env = dir, append(os.Environ(), "GOWORK=auto")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	demo := exec.Command(filepath.Join(dir, "reader"), "demo", "-f", "plugin.yaml", "--listen",
		"127.0.0.1:0") // the binary built above
	demo.Dir = dir
	demo.Env = append(os.Environ(), "TMPDIR="+t.TempDir()) // the demo keeps its log file
	out, err := demo.StdoutPipe()
	testutil.NoError(t, err)
	testutil.NoError(t, demo.Start())
	defer func() {
		_ = demo.Process.Signal(os.Interrupt)
		_ = demo.Wait() // exits because of the signal
	}()
	var entry string
	for lines := bufio.NewScanner(out); entry == "" && lines.Scan(); {
		if _, at, ok := strings.Cut(lines.Text(), "  listen   "); ok {
			entry = strings.TrimSpace(at)
		}
	}
	// Drain the pipe so that the demo can write.
	go func() { _, _ = bufio.NewReader(out).WriteTo(new(strings.Builder)) }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for tenant, want := range map[string]int{"": http.StatusBadRequest, "a": http.StatusOK} {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, entry+"/", nil)
		testutil.NoError(t, err)
		if tenant != "" {
			req.Header.Set("X-Tenant", tenant)
		}
		resp, err := http.DefaultClient.Do(req)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != want {
			t.Errorf("tenant %q: status %d, want %d", tenant, resp.StatusCode, want)
		}
	}
}
