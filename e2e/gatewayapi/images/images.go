// Package images provides the lab's substitutes for third-party container
// images: Istio's echo server, the Gateway API's echo server, Istio's
// Envoy-based proxy, Prometheus, and an image registry.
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

// These programs are built for the pods that send and receive test requests.
var (
	echoServerProgram = lab.GoBinary{Name: "echo-server", GoPackagePath: "istio.io/istio/pkg/test/echo/cmd/server"}
	echoClientProgram = lab.GoBinary{Name: "echo-client", GoPackagePath: "istio.io/istio/pkg/test/echo/cmd/client"}
	echoBasicProgram  = lab.GoBinary{Name: "echo-basic", GoPackagePath: "sigs.k8s.io/gateway-api-conformance-images/echo-basic"}
)

// PrometheusProgram is the program that the [PrometheusServerImage] image runs.
var PrometheusProgram = lab.GoBinary{
	Name:          "prometheus",
	GoPackagePath: "github.com/gowaypoint/gowaypoint/e2e/gatewayapi/prometheus",
}

// RegistryProgram is the program that the [Registry] image runs.
var RegistryProgram = lab.GoBinary{
	Name:          "registry",
	GoPackagePath: "github.com/gowaypoint/gowaypoint/e2e/gatewayapi/registry",
}

// RequiredPrograms returns the Go programs that [lab.Main] must build for this
// package's container images. If withEnvoy is true, the result includes the
// programs of the [lab.EnvoyImage] image.
func RequiredPrograms(withEnvoy bool) []lab.GoBinary {
	programs := []lab.GoBinary{echoServerProgram, echoClientProgram, echoBasicProgram}
	if withEnvoy {
		programs = append(programs, lab.EnvoyPrograms()...)
	}
	return programs
}

// DownloadIptablesAndEnvoy fetches iptables and, if withEnvoy is true, Envoy,
// unless the machine already has them. It must be called before [lab.Main],
// because the test cluster has no external network access.
func DownloadIptablesAndEnvoy(ctx context.Context, withEnvoy bool) error {
	err := netns.RequireIptables()
	if withEnvoy {
		_, missing := envoy.Binary(ctx)
		err = errors.Join(err, missing)
	}
	return err
}

// EnvoyImageName is the name by which annotations refer to the image that
// [lab.EnvoyImage] returns.
const EnvoyImageName = "gowaypoint.lab/istio-proxy:test"

// IstioEchoServer returns the container image of Istio's echo server, with the
// same certificates as the image that Istio publishes.
func IstioEchoServer(ctx context.Context) (runner.Image, error) {
	certificates, err := PathInIstioModule(ctx, "tests/testdata/certs/dns")
	if err != nil {
		return runner.Image{}, err
	}
	return addSharedLibrariesToImage(runner.Image{Entrypoint: []string{"/usr/local/bin/server"},
		HostFiles: map[string]string{
			"/usr/local/bin/server": echoServerProgram.Path(), "/usr/local/bin/client": echoClientProgram.Path(),
			"/cert.crt":      filepath.Join(certificates, "cert-chain.pem"),
			"/cert.key":      filepath.Join(certificates, "key.pem"),
			"/root-cert.pem": filepath.Join(certificates, "root-cert.pem"),
		}})
}

// GatewayAPIEchoServer returns the container image of the Gateway API's echo
// server, which responds to every request with 200. The environment variables
// in env set its ports.
func GatewayAPIEchoServer(env ...string) (runner.Image, error) {
	return addSharedLibrariesToImage(runner.Image{
		Entrypoint: []string{"/echo-basic"},
		HostFiles:  map[string]string{"/echo-basic": echoBasicProgram.Path()},
		Env:        env,
	})
}

// PrometheusServerImage returns the image of a minimal Prometheus server that
// scrapes metrics and serves queries.
func PrometheusServerImage() (runner.Image, error) {
	return addSharedLibrariesToImage(runner.Image{
		Entrypoint: []string{"/bin/prometheus"},
		HostFiles:  map[string]string{"/bin/prometheus": PrometheusProgram.Path()},
	})
}

// Registry returns the image of a registry that serves the Wasm plugin of
// Istio's tests.
func Registry() (runner.Image, error) {
	return addSharedLibrariesToImage(runner.Image{
		Entrypoint: []string{"/registry"},
		HostFiles:  map[string]string{"/registry": RegistryProgram.Path()},
	})
}

// addSharedLibrariesToImage returns the container image i with the shared
// libraries that its executables need added to it.
func addSharedLibrariesToImage(i runner.Image) (runner.Image, error) {
	files := maps.Clone(i.HostFiles)
	for path, file := range i.HostFiles {
		if filepath.Dir(path) != "/usr/local/bin" && path != i.Entrypoint[0] {
			continue
		}
		libraries, err := runner.SharedLibrariesNeededBy(file)
		if err != nil {
			return runner.Image{}, err
		}
		maps.Copy(files, libraries)
	}
	i.HostFiles = files
	return i, nil
}

// PathInIstioModule returns the absolute path of a file or directory in Istio's
// Go module.
func PathInIstioModule(ctx context.Context, path string) (string, error) {
	return PathInModule(ctx, "istio.io/istio", path)
}

// PathInModule is like [PathInIstioModule], for any required module.
func PathInModule(ctx context.Context, module, path string) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return "", fmt.Errorf("looking for module %s: %w", module, err)
	}
	return filepath.Join(strings.TrimSpace(string(out)), path), nil
}
