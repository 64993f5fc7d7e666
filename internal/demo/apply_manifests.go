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

// applyManifests loads files and waits until the waypoint has applied the
// resulting configuration. If that fails, it restores the previous
// configuration.
func (s *runningDemo) applyManifests(ctx context.Context, files []manifests.File) error {
	mesh, err := manifests.Load(files)
	if err != nil {
		return err
	}
	old := s.mesh.Load()
	if err := s.activateMesh(ctx, mesh); err != nil {
		// Roll back, so that the next change starts from a working
		// configuration.
		return errors.Join(err, s.activateMesh(ctx, old))
	}
	return nil
}

// activateMesh publishes the configuration for mesh and waits until the
// waypoint has applied it.
func (s *runningDemo) activateMesh(ctx context.Context, mesh *manifests.Mesh) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := s.publishMesh(mesh); err != nil {
		return err
	}
	return s.awaitConfig(ctx)
}

// configActivationTimeout is the longest time to wait for the waypoint to
// activate resources that it has received. Compiling the demo's configuration
// takes only milliseconds.
const configActivationTimeout = 300 * time.Millisecond

// awaitConfig waits until the waypoint has received all of the control plane's
// resources, and then until it has compiled them.
func (s *runningDemo) awaitConfig(ctx context.Context) error {
	for {
		missing, err := s.unackedXDSResource()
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
	// The currently compiled configuration may not include the last resource
	// yet. The next version, if there is one, does.
	version := s.waypointServer.CompiledConfig().Version
	for end := time.Now().Add(configActivationTimeout); time.Now().Before(end) &&
		s.waypointServer.CompiledConfig().Version == version; {
		time.Sleep(2 * time.Millisecond)
	}
	s.warnAboutPlugins()
	return nil
}

// warnAboutPlugins prints a warning for each WasmPlugin with an invalid
// pluginConfig. Only the proxy can validate that field, and with FAIL_OPEN the
// demo would otherwise run without the filter and without any message.
func (s *runningDemo) warnAboutPlugins() {
	report := s.waypointServer.ConfigReport()
	var texts []string
	for _, note := range report.Notes {
		texts = append(texts, note.Text)
	}
	for _, refusal := range report.FailClosedResources {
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

// unackedXDSResource checks whether the demo's waypoint has accepted the latest
// clusters, endpoints and listeners. If so, it returns "". Otherwise it returns
// a description of one resource that is still outdated or missing. It returns
// an error if the waypoint has rejected the latest xDS update.
func (s *runningDemo) unackedXDSResource() (string, error) {
	for _, t := range []string{xdsclient.TypeCluster, xdsclient.TypeEndpoint, xdsclient.TypeListener} {
		snap := s.waypointServer.XDSClient().Snapshot(t)
		if snap.LastError != "" && snap.LastErrorTime.After(s.xdsPublishTime) {
			return "", fmt.Errorf("the waypoint rejected the configuration: %s", snap.LastError)
		}
		got := map[string]xdsclient.Entry{}
		for _, e := range snap.Entries {
			got[e.Name] = e
		}
		if len(got) != len(s.xdsResources[t]) {
			return fmt.Sprintf("%s: got %d resources, expected %d", t, len(got), len(s.xdsResources[t])), nil
		}
		for name, want := range s.xdsResources[t] {
			e := got[name]
			if e.Accepted == nil {
				return name, nil
			}
			m, err := e.Accepted.Message()
			if err != nil || !proto.Equal(m, want) {
				return name, nil //nolint:nilerr // an undecodable resource is not up to date
			}
		}
	}
	return "", nil
}
