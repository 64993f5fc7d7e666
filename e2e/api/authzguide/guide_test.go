// Package authzguide tests the example programs in
// docs/guides/enforce-policies-in-go.md. It builds and runs them in a separate
// module, as a reader of the guide would.
package authzguide

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/guidetest"
)

func writeFile(t *testing.T, dir, name, text string) {
	t.Helper()
	testutil.WriteFile(t, filepath.Join(dir, name), text)
}

func runCommand(t *testing.T, dir string, args ...string) string {
	t.Helper()
	c := exec.Command(args[0], args[1:]...)
	c.Dir = dir
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("command %q failed: %v\n%s", strings.Join(args, " "), err, out)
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
	server.Dir = dir
	server.Stdout = &log
	server.Stderr = &log
	testutil.NoError(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
		if t.Failed() {
			t.Log(log.String())
		}
	})
	testutil.WaitFor(t, program+" to listen", func() bool {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	})
	return address
}

func responseStatus(t *testing.T, method, address string) int {
	t.Helper()
	request, err := http.NewRequestWithContext(context.Background(), method, "http://"+address+"/cart/1", nil)
	testutil.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	testutil.NoError(t, err)
	_ = response.Body.Close()
	return response.StatusCode
}

func TestGuideExamplesBuildAndRun(t *testing.T) {
	const page = "docs/guides/enforce-policies-in-go.md"
	dir := guidetest.Follow(t, "../../..", page)
	runCommand(t, dir, "go", "build", "-o", "bin/", "./interceptor", "./watcher")

	t.Run("interceptor", func(t *testing.T) {
		conn, err := grpc.NewClient(startServer(t, dir, "interceptor"),
			grpc.WithTransportCredentials(insecure.NewCredentials()))
		testutil.NoError(t, err)
		defer func() { _ = conn.Close() }()
		client := healthpb.NewHealthClient(conn)
		if _, err := client.Check(context.Background(), &healthpb.HealthCheckRequest{}); err != nil {
			t.Error(err)
		}
		_, err = client.List(context.Background(), &healthpb.HealthListRequest{})
		if status.Code(err) != codes.PermissionDenied {
			t.Error(err)
		}
	})
	t.Run("xds", func(t *testing.T) {
		// istioctl prints the listeners from istiod as an array, in camel case.
		listeners := runCommand(t, "../../..", "jq", `.resources | walk(if type == "object"
			then with_entries(.key |= gsub("_(?<c>[a-z])"; .c | ascii_upcase)) else . end)`, "waypoint/config/testdata/lds.json")
		writeFile(t, dir, "listeners.json", strings.ReplaceAll(listeners, "5000|http|helloworld.default", "80|http|cart.shop"))
		_, script, _ := strings.Cut(string(testutil.Must(os.ReadFile("../../../"+page))), "```sh\n")
		script, _, _ = strings.Cut(script, "```")
		if got, want := runCommand(t, dir, "sh", "-c", script), `method is "POST", expected "GET"`; !strings.Contains(got, want) {
			t.Errorf("output = %q, want it to contain %q", got, want)
		}
	})
	t.Run("watcher", func(t *testing.T) {
		at := startServer(t, dir, "watcher")
		if get, post := responseStatus(t, "GET", at), responseStatus(t, "POST", at); get != 204 || post != 403 {
			t.Errorf("GET and POST status = %d, %d, want 204, 403", get, post)
		}
		policy := testutil.ReadFile(t, filepath.Join(dir, "policies/cart.yaml"))
		writeFile(t, dir, "policies/cart.yaml", strings.Replace(policy, "[GET]", "[POST]", 1))
		testutil.WaitFor(t, "the new policies to take effect", func() bool { return responseStatus(t, "POST", at) == 204 })
		writeFile(t, dir, "policies/cart.yaml", policy)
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
				t.Errorf("%s imports %s, want no such dependency", pkg, unwanted)
			}
		}
	}
}

// TestLibraryNeedsNoFurtherModule verifies that verifying tokens takes no JWT
// library, and none of Envoy's API.
func TestLibraryNeedsNoFurtherModule(t *testing.T) {
	const want = "github.com/gowaypoint/gowaypoint google.golang.org/protobuf"
	for _, pkg := range []string{"authz", "authz/httpauthz"} {
		modules := strings.Fields(runCommand(t, "../../..", "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", "./"+pkg))
		slices.Sort(modules)
		if got := strings.Join(slices.Compact(modules), " "); got != want {
			t.Errorf("%s needs the modules %s, want %s", pkg, got, want)
		}
	}
}

// TestLibraryNeedsOneYAMLParser verifies that the packages that read files do not
// bring in Kubernetes' parser, which the commands use.
func TestLibraryNeedsOneYAMLParser(t *testing.T) {
	modules := runCommand(t, "../../..", "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", "./authz/policyfile", "./authz/authztest")
	for module := range strings.FieldsSeq(modules) {
		if strings.Contains(module, "yaml") && module != "go.yaml.in/yaml/v3" {
			t.Fatalf("the library needs the module %s, want no second YAML parser", module)
		}
	}
}
