package lab

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
)

// Only the module gatewayapi has the dependencies of Istio's agent.
var (
	agentProgram = GoBinary{
		Name:          "pilot-agent",
		GoPackagePath: "istio.io/istio/pilot/cmd/pilot-agent",
		ModuleDir:     "gatewayapi",
	}
	stockProgram = GoBinary{Name: "stock", GoPackagePath: "./stock", ModuleDir: "gatewayapi"}
)

// EnvoyPrograms returns the programs that [Main] must build for [EnvoyImage].
func EnvoyPrograms() []GoBinary {
	return []GoBinary{agentProgram, stockProgram}
}

// EnvoyImage returns a substitute for Istio's proxy image. It contains Istio's
// pilot-agent and an upstream Envoy build, which lacks Istio's extensions. The
// lab has no network, so Envoy must have been downloaded before [Main] runs.
func EnvoyImage(ctx context.Context) (runner.Image, error) {
	binary, err := envoy.Binary(ctx)
	if err != nil {
		return runner.Image{}, err
	}
	istio, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "istio.io/istio").Output()
	if err != nil {
		return runner.Image{}, fmt.Errorf("looking for Istio's module: %w", err)
	}
	files := map[string]string{
		"/usr/local/bin/pilot-agent": agentProgram.Path(),
		"/usr/local/bin/envoy":       stockProgram.Path(),
		"/usr/local/bin/stock-envoy": binary,
	}
	for _, program := range maps.Clone(files) {
		libraries, err := runner.SharedLibrariesNeededBy(program)
		if err != nil {
			return runner.Image{}, err
		}
		maps.Copy(files, libraries)
	}
	files["/var/lib/istio/envoy/envoy_bootstrap_tmpl.json"] = filepath.Join(strings.TrimSpace(string(istio)),
		"tools/packaging/common/envoy_bootstrap.json")
	return runner.Image{Entrypoint: []string{"/usr/local/bin/pilot-agent"}, HostFiles: files}, nil
}
