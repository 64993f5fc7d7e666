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
	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/builder"
)

// A Release is an Istio release branch whose istiod is compared with
// authz/istio.
type Release struct {
	Name string
	// Version selects the release's behavior in authz/istio. If there is a
	// modfile, the patch release that it requires takes precedence.
	Version istio.Version
	// modfile is the file with the release's module requirements. It is empty
	// for the release that is linked into this binary, and for an ended one.
	modfile string
	// hasEnded is true if Istio no longer supports the release. It is never
	// built, so only the cases in its recording are compared.
	hasEnded bool
}

// Releases lists the Istio releases that are compared.
var Releases = []Release{
	{Name: "master", Version: istio.Newest}, // the release in go.mod
	{Name: "1.31", modfile: "istio-1.31.mod"},
	{Name: "1.27", Version: istio.V127, hasEnded: true},
	{Name: "1.24", Version: istio.V124, hasEnded: true},
}

// RunIstiod evaluates requests in one batch with the rel's istiod code. For an
// older release, it must first build a binary, which takes minutes, so tests
// normally use [Release.LoadRecording] instead.
func (rel Release) RunIstiod(ctx context.Context, requests ...*builder.Request) ([]*builder.Response, error) {
	if rel.modfile == "" {
		return builder.BuildAll(requests)
	}
	dir, err := os.MkdirTemp("", "istiod-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	program := filepath.Join(dir, "istiod")
	build := exec.CommandContext(ctx, "./build.sh", rel.Name, "./policy/istiod/builder/cmd", program)
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("istiod %s: %w\n%s", rel.Name, err, out)
	}
	in, err := json.Marshal(requests)
	if err != nil {
		return nil, err
	}
	run := exec.CommandContext(ctx, program)
	run.Stdin = bytes.NewReader(in)
	var out, log bytes.Buffer
	run.Stdout = &out
	run.Stderr = &log
	if err := run.Run(); err != nil {
		return nil, fmt.Errorf("istiod %s: %w\n%s", rel.Name, err, log.Bytes())
	}
	var responses []*builder.Response
	return responses, json.Unmarshal(out.Bytes(), &responses)
}
