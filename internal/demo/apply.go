package demo

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// apply puts manifests into force and waits until the waypoint serves by them.
func (s *environment) applyManifests(ctx context.Context, files []manifests.File) error {
	mesh, err := manifests.Load(files)
	if err != nil {
		return err
	}
	old := s.mesh.Load()
	if err := s.activateMesh(ctx, mesh); err != nil {
		// Back to what was in force, so that the next change begins from something that works.
		return errors.Join(err, s.activateMesh(ctx, old))
	}
	return nil
}

// enforce gives the waypoint a mesh, and waits until it serves by it.
func (s *environment) activateMesh(ctx context.Context, mesh *manifests.Mesh) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := s.publishMesh(mesh); err != nil {
		return err
	}
	return s.waitUntilActive(ctx)
}

// settle is how long the waypoint may need from having a resource to serving by it: compiling takes milliseconds here.
const compileTimeout = 300 * time.Millisecond

// awaitInForce waits until the waypoint has what the control plane holds, and then for the program made of it.
func (s *environment) waitUntilActive(ctx context.Context) error {
	for {
		missing, err := s.pendingResource()
		if err != nil {
			return err
		}
		if missing == "" {
			break
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the waypoint did not apply the configuration: %s", missing)
		case <-time.After(2 * time.Millisecond):
		}
	}
	// A program compiled before this moment may or may not hold the last resource; the next one does.
	defer func() { s.activeMesh.Store(s.mesh.Load()) }()
	version := s.server.CompiledConfig().Version
	for end := time.Now().Add(compileTimeout); time.Now().Before(end) && s.server.CompiledConfig().Version == version; {
		time.Sleep(2 * time.Millisecond)
	}
	s.warnAboutPlugins()
	return nil
}

// warnAboutPlugins prints each invalid pluginConfig. Only the proxy can validate
// it, and with FAIL_OPEN the demo would otherwise run silently without the filter.
func (s *environment) warnAboutPlugins() {
	report := s.server.Report()
	var texts []string
	for _, note := range report.Notes {
		texts = append(texts, note.Text)
	}
	for _, refusal := range report.FailedParts {
		texts = append(texts, refusal.Reason)
	}
	warned := map[string]bool{}
	for _, text := range texts {
		_, problem, ok := strings.Cut(text, `: plugin "`)
		if ok && strings.Contains(problem, "pluginConfig") && !warned[problem] {
			warned[problem] = true
			fmt.Fprintf(s.opts.Out, "warning: WasmPlugin \"%s\n", problem)
		}
	}
}

// missing names a resource that the waypoint does not have as the control plane holds it; "" when there is none. The error says
// that the waypoint has refused one since the resources were put.
func (s *environment) pendingResource() (string, error) {
	for _, t := range []string{xdsclient.TypeCluster, xdsclient.TypeEndpoint, xdsclient.TypeListener} {
		snap := s.server.XDS().Snapshot(t)
		if snap.LastError != "" && snap.LastErrorTime.After(s.publishTime) {
			return "", fmt.Errorf("the waypoint rejected the configuration: %s", snap.LastError)
		}
		got := map[string]xdsclient.Entry{}
		for _, e := range snap.Entries {
			got[e.Name] = e
		}
		if len(got) != len(s.resources[t]) {
			return fmt.Sprintf("%s: got %d resources, expected %d", t, len(got), len(s.resources[t])), nil
		}
		for name, want := range s.resources[t] {
			e := got[name]
			if e.Accepted == nil {
				return name, nil
			}
			m, err := e.Accepted.Message()
			if err != nil || !proto.Equal(m, want) {
				return name, nil //nolint:nilerr // what cannot be read is not what the control plane holds
			}
		}
	}
	return "", nil
}
