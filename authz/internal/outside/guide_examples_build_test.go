// Package outside tests the example programs in
// docs/guides/enforce-policies-in-go.md. It builds and runs them in a separate
// module, as a reader of the guide would.
package outside

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// namedCodeBlockPattern matches a Markdown code block that has a file name
// after its language.
var namedCodeBlockPattern = regexp.MustCompile("(?ms)^```[a-z]+ (\\S+)$\n(.*?)^```$")

// createModuleFromGuideExamples extracts the example files from the Markdown
// guide to the authz library and writes them to a new Go module that depends on
// this checkout. It returns the module's directory.
func createModuleFromGuideExamples(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	dir := t.TempDir()
	// In a workspace, this module has no version, just as in its own directory,
	// so cached build results can be reused.
	language := regexp.MustCompile(`(?m)^go .*\n`).FindString(read("go.mod"))
	writeFile(t, dir, "go.mod", "module example.com/reader\n"+language)
	writeFile(t, dir, "go.work", fmt.Sprintf("%suse .\nuse %q\n", language, root))
	files := namedCodeBlockPattern.FindAllStringSubmatch(read("docs/guides/enforce-policies-in-go.md"), -1)
	if len(files) < 8 {
		t.Fatalf("%d files", len(files))
	}
	for _, f := range files {
		writeFile(t, dir, f[1], f[2])
	}
	return dir
}

func writeFile(t *testing.T, dir, name, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func runCommand(t *testing.T, dir string, args ...string) string {
	t.Helper()
	c := exec.Command(args[0], args[1:]...)
	c.Dir, c.Env = dir, append(os.Environ(), "GOWORK=auto")
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// startServer runs the named server program until the test ends, and returns
// its address.
func startServer(t *testing.T, dir, program string) string {
	t.Helper()
	address := testutil.UnusedAddress(t)
	server := exec.Command(filepath.Join(dir, "bin", program), address)
	var log strings.Builder
	server.Dir, server.Stdout, server.Stderr = dir, &log, &log
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
		if t.Failed() {
			t.Log(log.String())
		}
	})
	waitUntil(t, program+" listens", func() bool {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	})
	return address
}

func waitUntil(t *testing.T, desc string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not within a minute: %s", desc)
		}
	}
}

func responseStatus(t *testing.T, method, address string) int {
	t.Helper()
	request, err := http.NewRequestWithContext(context.Background(), method, "http://"+address+"/cart/1", nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
	return response.StatusCode
}

func TestGuideExamplesBuildAndRun(t *testing.T) {
	dir := createModuleFromGuideExamples(t)
	runCommand(t, dir, "go", "build", "-o", "bin/", "./middleware", "./interceptor", "./watcher", "./explain")

	t.Run("middleware", func(t *testing.T) {
		at := startServer(t, dir, "middleware")
		if get, post := responseStatus(t, "GET", at), responseStatus(t, "POST", at); get != 200 || post != 403 {
			t.Errorf("GET %d, POST %d", get, post)
		}
	})
	t.Run("interceptor", func(t *testing.T) {
		conn, err := grpc.NewClient(startServer(t, dir, "interceptor"),
			grpc.WithTransportCredentials(insecure.NewCredentials()))
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		client := healthpb.NewHealthClient(conn)
		if _, err := client.Check(context.Background(), &healthpb.HealthCheckRequest{}); err != nil {
			t.Error(err)
		}
		if _, err := client.List(context.Background(),
			&healthpb.HealthListRequest{}); status.Code(err) != codes.PermissionDenied {
			t.Error(err)
		}
	})
	t.Run("watcher", func(t *testing.T) {
		at := startServer(t, dir, "watcher")
		if get, post := responseStatus(t, "GET", at), responseStatus(t, "POST", at); get != 204 || post != 403 {
			t.Errorf("GET %d, POST %d", get, post)
		}
		policy, err := os.ReadFile(filepath.Join(dir, "policies/cart.yaml"))
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, dir, "policies/cart.yaml", strings.Replace(string(policy), "[GET]", "[POST]", 1))
		waitUntil(t, "the new policies hold", func() bool { return responseStatus(t, "POST", at) == 204 })
		writeFile(t, dir, "policies/cart.yaml", string(policy))
	})
	t.Run("test", func(t *testing.T) {
		if out := runCommand(t, dir, "go", "test", "-v",
			"./table"); !strings.Contains(out, "--- PASS: TestPolicies/anonymous_clients_cannot") {
			t.Error(out)
		}
	})
	t.Run("explain", func(t *testing.T) {
		want, err := os.ReadFile(filepath.Join(dir, "explain/output.txt"))
		if err != nil {
			t.Fatal(err)
		}
		if got := runCommand(t, dir, filepath.Join(dir, "bin", "explain")); got != string(want) {
			t.Errorf("got %s\nwant %s", got, want)
		}
	})
}

// TestPackagesAvoidNeedlessGRPCAndHTTPImports verifies that authz and
// policyfile depend on neither gRPC nor net/http, and that httpauthz does not
// depend on gRPC.
func TestPackagesAvoidNeedlessGRPCAndHTTPImports(t *testing.T) {
	for pkg, without := range map[string][]string{
		"authz": {"google.golang.org/grpc", "net/http"}, "authz/policyfile": {"google.golang.org/grpc", "net/http"},
		"authz/httpauthz": {"google.golang.org/grpc"},
	} {
		deps := "\n" + runCommand(t, "../../..", "go", "list", "-deps", fmt.Sprintf("./%s", pkg))
		for _, unwanted := range without {
			if strings.Contains(deps, "\n"+unwanted+"\n") {
				t.Errorf("%s imports %s", pkg, unwanted)
			}
		}
	}
}
