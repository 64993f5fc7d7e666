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
func (d *runningDemo) applyManifests(ctx context.Context, files []manifests.File) error {
	mesh, err := manifests.Load(files)
	if err != nil {
		return err
	}
	old := d.mesh.Load()
	if err := d.activateMesh(ctx, mesh); err != nil {
		// Roll back, so that the next change starts from a working
		// configuration.
		return errors.Join(err, d.activateMesh(ctx, old))
	}
	return nil
}

// activateMesh publishes the configuration for mesh and waits until the
// waypoint has applied it.
func (d *runningDemo) activateMesh(ctx context.Context, mesh *manifests.Mesh) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := d.publishMesh(mesh); err != nil {
		return err
	}
	return d.awaitConfig(ctx)
}

// configActivationTimeout is the longest time to wait for the waypoint to
// activate resources that it has received. Compiling the demo's configuration
// takes only milliseconds.
const configActivationTimeout = 300 * time.Millisecond

// awaitConfig waits until the waypoint has received all of the control plane's
// resources, and then until it has compiled them.
func (d *runningDemo) awaitConfig(ctx context.Context) error {
	for {
		missing, err := d.unackedXDSResource()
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
	version := d.waypointServer.CompiledConfig().Version
	for end := time.Now().Add(configActivationTimeout); time.Now().Before(end) &&
		d.waypointServer.CompiledConfig().Version == version; {
		time.Sleep(2 * time.Millisecond)
	}
	d.warnAboutPlugins()
	return nil
}

// warnAboutPlugins prints a warning for each WasmPlugin with an invalid
// pluginConfig. Only the proxy can validate that field, and with FAIL_OPEN the
// demo would otherwise run without the filter and without any message.
func (d *runningDemo) warnAboutPlugins() {
	report := d.waypointServer.ConfigReport()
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
			fmt.Fprintf(d.opts.Out, "warning: WasmPlugin \"%s\n", problem)
		}
	}
}

// unackedXDSResource checks whether the demo's waypoint has accepted the latest
// clusters, endpoints, listeners and plugins. If so, it returns "". Otherwise it
// returns a description of one resource that is still outdated or missing. It
// returns an error if the waypoint has rejected the latest xDS update.
func (d *runningDemo) unackedXDSResource() (string, error) {
	for _, t := range []string{
		xdsclient.TypeCluster, xdsclient.TypeEndpoint, xdsclient.TypeListener, xdsclient.TypeExtensionConfig,
	} {
		snap := d.waypointServer.XDSClient().Snapshot(t)
		if snap.LastError != "" && snap.LastErrorTime.After(d.xdsPublishTime) {
			return "", fmt.Errorf("the waypoint rejected the configuration: %s", snap.LastError)
		}
		got := map[string]xdsclient.Entry{}
		for _, e := range snap.Entries {
			got[e.Name] = e
		}
		if len(got) != len(d.xdsResources[t]) {
			return fmt.Sprintf("%s: got %d resources, expected %d", t, len(got), len(d.xdsResources[t])), nil
		}
		for name, want := range d.xdsResources[t] {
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
