package istiod

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/e2e/istiod/builder"
)

// Line is a line of Istio.
type Release struct {
	Name string
	// Version selects it in authz/istio.
	Version istio.Version
	// modfile holds its requirements and tag is its build constraint; both are empty for the line that is linked here.
	modfile, buildTag string
}

// Lines are those that are compared.
var Releases = []Release{
	// The main branch of November 2026 calls itself 1.32.
	{Name: "master", Version: istio.V132},
	{Name: "1.27", Version: istio.V127, modfile: "istio-1.27.mod", buildTag: "istio127"},
	{Name: "1.24", Version: istio.V124, modfile: "istio-1.24.mod", buildTag: "istio124"},
}

// Ask has the line's istiod answer requests, in one go. An older line is built for that, which takes minutes: tests have what it answered from
// [Line.Recorded].
func (l Release) Run(ctx context.Context, requests ...*builder.Request) ([]*builder.Response, error) {
	if l.modfile == "" {
		return builder.BuildAll(requests)
	}
	dir, err := os.MkdirTemp("", "istiod-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	program := filepath.Join(dir, "istiod")
	build := exec.CommandContext(ctx, "go", "build", "-mod=readonly", "-modfile="+l.modfile, "-tags="+l.buildTag, "-o",
		program, "./builder/cmd") //nolint:gosec // fixed arguments
	// The pins alone decide what is built. The proxy of the tests knows nothing of modules.
	build.Env = append(os.Environ(), "GOWORK=off", "HTTP_PROXY=")
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("istiod %s: %w\n%s", l.Name, err, out)
	}
	in, err := json.Marshal(requests)
	if err != nil {
		return nil, err
	}
	run := exec.CommandContext(ctx, program) //nolint:gosec // built above
	run.Stdin = bytes.NewReader(in)
	var out, log bytes.Buffer
	run.Stdout, run.Stderr = &out, &log
	if err := run.Run(); err != nil {
		return nil, fmt.Errorf("istiod %s: %w\n%s", l.Name, err, log.Bytes())
	}
	var responses []*builder.Response
	return responses, json.Unmarshal(out.Bytes(), &responses)
}
