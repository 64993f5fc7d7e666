// Package images has what stands in the lab for other people's container images: Istio's echo server, the Gateway API's, and Istio's own waypoint.
package images

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/lab"
	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
)

// What is built for pods that are asked, and that ask.
var (
	echoServerProgram = lab.Program{Name: "echo-server", Package: "istio.io/istio/pkg/test/echo/cmd/server"}
	echoClientProgram = lab.Program{Name: "echo-client", Package: "istio.io/istio/pkg/test/echo/cmd/client"}
	echoBasicProgram  = lab.Program{Name: "echo-basic", Package: "sigs.k8s.io/gateway-api/conformance/echo-basic"}
)

// What is built for the proxy that Istio has itself.
var (
	pilotAgentProgram = lab.Program{Name: "pilot-agent", Package: "istio.io/istio/pilot/cmd/pilot-agent"}
	stockEnvoyProgram = lab.Program{Name: "stock", Package: "github.com/gowaypoint/gowaypoint/e2e/gatewayapi/stock"}
)

// Metrics is the program of [Prometheus].
var PrometheusProgram = lab.Program{
	Name: "prometheus", Package: "github.com/gowaypoint/gowaypoint/e2e/gatewayapi/prometheus",
}

// Programs are those that [lab.Main] has to build, with or without those of [Envoy].
func Programs(withEnvoy bool) []lab.Program {
	programs := []lab.Program{echoServerProgram, echoClientProgram, echoBasicProgram}
	if withEnvoy {
		programs = append(programs, pilotAgentProgram, stockEnvoyProgram)
	}
	return programs
}

// Download brings what the machine lacks, before [lab.Main]: inside, the lab reaches nobody.
func Download(ctx context.Context, withEnvoy bool) error {
	err := netns.RequireIptables()
	if withEnvoy {
		_, missing := envoy.Binary(ctx)
		err = errors.Join(err, missing)
	}
	return err
}

// EnvoyProxy is the name of the image that [Envoy] returns, for annotations.
const EnvoyImageName = "gowaypoint.lab/istio-proxy:test"

// Echo returns Istio's echo server, with the certificates that its own image has.
func Echo(ctx context.Context) (runner.Image, error) {
	certificates, err := IstioPath(ctx, "tests/testdata/certs/dns")
	if err != nil {
		return runner.Image{}, err
	}
	return withSharedLibraries(runner.Image{Entrypoint: []string{"/usr/local/bin/server"}, Files: map[string]string{
		"/usr/local/bin/server": echoServerProgram.Path(), "/usr/local/bin/client": echoClientProgram.Path(),
		"/cert.crt":      filepath.Join(certificates, "cert-chain.pem"),
		"/cert.key":      filepath.Join(certificates, "key.pem"),
		"/root-cert.pem": filepath.Join(certificates, "root-cert.pem"),
	}})
}

// Basic returns the Gateway API's echo server, which says 200 to everything. Its ports are variables of its environment.
func EchoBasic(env ...string) (runner.Image, error) {
	return withSharedLibraries(runner.Image{
		Entrypoint: []string{"/echo-basic"}, Files: map[string]string{"/echo-basic": echoBasicProgram.Path()}, Env: env,
	})
}

// Envoy returns Istio's image of a proxy: its agent, and a stock Envoy.
func Envoy(ctx context.Context) (runner.Image, error) {
	binary, err := envoy.Binary(ctx)
	if err != nil {
		return runner.Image{}, err
	}
	bootstrap, err := IstioPath(ctx, "tools/packaging/common/envoy_bootstrap.json")
	if err != nil {
		return runner.Image{}, err
	}
	return withSharedLibraries(runner.Image{Entrypoint: []string{"/usr/local/bin/pilot-agent"},
		Files: map[string]string{
			"/usr/local/bin/pilot-agent": pilotAgentProgram.Path(), "/usr/local/bin/envoy": stockEnvoyProgram.Path(),
			"/usr/local/bin/stock-envoy":                     binary,
			"/var/lib/istio/envoy/envoy_bootstrap_tmpl.json": bootstrap,
		}})
}

// Prometheus returns what collects metrics and is asked for them.
func Prometheus() (runner.Image, error) {
	return withSharedLibraries(runner.Image{
		Entrypoint: []string{"/bin/prometheus"}, Files: map[string]string{"/bin/prometheus": PrometheusProgram.Path()},
	})
}

// linked adds the libraries that an image's programs are linked with.
func withSharedLibraries(i runner.Image) (runner.Image, error) {
	files := maps.Clone(i.Files)
	for path, file := range i.Files {
		if filepath.Dir(path) != "/usr/local/bin" && path != i.Entrypoint[0] {
			continue
		}
		libraries, err := runner.Libraries(file)
		if err != nil {
			return runner.Image{}, err
		}
		maps.Copy(files, libraries)
	}
	i.Files = files
	return i, nil
}

// Istio returns the path of a file or folder of Istio's module.
func IstioPath(ctx context.Context, path string) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "istio.io/istio").Output()
	if err != nil {
		return "", fmt.Errorf("looking for Istio's module: %w", err)
	}
	return filepath.Join(strings.TrimSpace(string(out)), path), nil
}
