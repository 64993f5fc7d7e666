package demo

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

func testOptions(out *bytes.Buffer) Options {
	return Options{
		UseFreePorts: true,
		Out:          out,
		Version:      "0.1.0",
		Log:          slog.New(slog.DiscardHandler),
		NewAdminDataSources: func(
			s *waypoint.Server, _ []bootstrap.SettingReport, level *slog.LevelVar, _ func(),
		) admin.DataSources {
			return admin.DataSources{Proxy: s, LogLevel: level}
		},
	}
}

// TestScenarioReportsUnexpectedResponses verifies that a scenario fails if the
// status, the body or the response code details differ from the expectation.
func TestScenarioReportsUnexpectedResponses(t *testing.T) {
	wrong := []scriptedRequest{
		requestExpectingDenial("GET"), requestExpectingAllow("POST"), requestExpectingBackendVersion("v9"),
		requestExpectingDenial("POST"),
	}
	wrong[3].wantDetails = "rbac_access_denied_matched_policy[another]"
	var out bytes.Buffer
	err := runScenario(context.Background(), testOptions(&out), []scenarioStep{{title: "wrong", requests: wrong}})
	if !errors.Is(err, ErrUnexpectedResponse) {
		t.Errorf("runScenario() = %v, want ErrUnexpectedResponse", err)
	}
	for _, want := range []string{
		"UNEXPECTED: got status 200, expected 403", "UNEXPECTED: got status 403, expected 200",
		`expected "Hello version: v9"`,
		`expected "rbac_access_denied_matched_policy[another]"`, "0 of 4 as expected",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output does not contain %q", want)
		}
	}
	if t.Failed() {
		t.Log(out.String())
	}
}

const tcpMeshYAML = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: v1
kind: Service
metadata: {name: echo, labels: {istio.io/use-waypoint: waypoint}}
spec: {selector: {app: echo}, ports: [{name: tcp, port: 9000}, {name: any, port: 7000}]}
---
apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec: {containers: [{name: echo}]}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: good}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: bad}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: good-only}
spec:
  targetRefs: [{kind: Service, name: echo}]
  rules: [{from: [{source: {serviceAccounts: [good]}}]}]
`

// TestTCPPolicyEnforcement verifies that TCP traffic is proxied and authorized
// on both a declared and a sniffed port, to a pod reached over HBONE and to a
// pod outside the mesh.
func TestTCPPolicyEnforcement(t *testing.T) {
	for _, mode := range []string{"ambient", "none"} {
		t.Run(mode, func(t *testing.T) {
			text := strings.Replace(tcpMeshYAML, "{app: echo}}\nspec: {containers",
				"{app: echo, istio.io/dataplane-mode: "+mode+"}}\nspec: {containers", 1)
			ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
			defer cancel()
			d, err := startEnvironment(ctx, testOptions(&bytes.Buffer{}),
				[]manifests.File{{Name: "tcp.yaml", Data: []byte(text)}})
			testutil.NoError(t, err)
			defer d.Close()
			for _, port := range []uint16{9000, 7000} {
				if got, err := d.sendTCPLine(ctx, t, "good", port); err != nil || got != "hello me\n" {
					t.Errorf(`port %d: the allowed client received %q, %v, want "hello me"`, port, got, err)
				}
				if got, err := d.sendTCPLine(ctx, t, "bad", port); err == nil {
					t.Errorf("port %d: the denied client received %q, want an error", port, got)
				}
			}
		})
	}
}

func (d *runningDemo) sendTCPLine(ctx context.Context, t *testing.T, account string, port uint16) (string, error) {
	t.Helper()
	mesh := d.mesh.Load()
	clientPod, err := findClientPod(mesh, account)
	testutil.NoError(t, err)
	target := netip.AddrPortFrom(mesh.Service("default", "echo").VIP, port)
	identity := manifests.ServiceAccount(mesh.Waypoint).Principal()
	c, err := d.clientNode.OpenTunnel(ctx, clientPod, netip.AddrPortFrom(d.waypointPodIP, 15008), identity,
		target.String())
	if err != nil {
		return "", err
	}
	defer func() { _ = c.Close() }()
	if _, err := fmt.Fprintln(c, "me"); err != nil {
		return "", err
	}
	return bufio.NewReader(c).ReadString('\n')
}

func TestFindDestination(t *testing.T) {
	mesh, err := manifests.Load([]manifests.File{{Name: "tcp.yaml", Data: []byte(tcpMeshYAML)}})
	testutil.NoError(t, err)
	for to, want := range map[string]string{
		"": "echo:9000", "echo": "echo:9000", "echo:7000": "echo:7000", "echo.default": "echo:9000",
		"echo.default.svc:7000":          "echo:7000",
		"echo.default.svc.cluster.local": "echo:9000", "echo.other": "", "ech": "", "echo.def": "", "echo:http": "",
	} {
		got := ""
		if s, port, err := findDestination(mesh, to); err == nil {
			got = fmt.Sprintf("%s:%d", s.Name, port)
		}
		if got != want {
			t.Errorf("%q leads to %q, want %q", to, got, want)
		}
	}
}
