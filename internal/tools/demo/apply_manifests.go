package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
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

// awaitConfig waits until the waypoint has received all of the control plane's
// resources, and has activated them.
func (d *runningDemo) awaitConfig(ctx context.Context) error {
	for {
		missing, err := d.unackedXDSResource()
		if err != nil {
			return err
		}
		if missing == "" && d.waypointServer.ConfigSettled() {
			break
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the waypoint did not apply the configuration: %s", cmp.Or(missing, "it is not active"))
		case <-time.After(2 * time.Millisecond):
		}
	}
	d.pluginWarnings = nil // repeat them for each version of the manifests
	d.warnAboutPlugins()
	return nil
}

// pluginCheckInterval is how often the demo looks for plugins that failed after
// a reload. A module is fetched and started in the background.
const pluginCheckInterval = time.Second

// warnAboutPlugins prints a warning for each WasmPlugin with an invalid
// pluginConfig, and for each extension that runs its previous version. Only the
// proxy can validate them, and the demo would otherwise ignore the manifest
// without any message. It skips the warnings of the previous call.
func (d *runningDemo) warnAboutPlugins() {
	report := d.waypointServer.ConfigReport()
	var texts, warnings []string
	for _, note := range report.Notes {
		texts = append(texts, note.Text)
	}
	for _, refusal := range report.FailClosedResources {
		texts = append(texts, refusal.Reason)
	}
	for _, text := range texts {
		_, problem, ok := strings.Cut(text, `: plugin "`)
		if ok && strings.Contains(problem, "pluginConfig") {
			warnings = append(warnings, `WasmPlugin "`+problem)
		}
	}
	for _, part := range report.Unapplied {
		if part.StaleExtension {
			text := "an invalid extension keeps its previous version: " + part.Reason
			if part.HoldNotice != "" {
				text += "; " + part.HoldNotice
			}
			warnings = append(warnings, text)
		}
	}
	slices.Sort(warnings)
	warnings = slices.Compact(warnings)
	for _, text := range warnings {
		if !slices.Contains(d.pluginWarnings, text) {
			fmt.Fprintln(d.opts.Out, "warning:", text)
		}
	}
	d.pluginWarnings = warnings
}

// rejectsOnlyExtensionEdits reports whether the waypoint's NACK for the resources
// in snap, of type typeURL, is only about extensions that keep their previous
// version. The demo warns about those instead of undoing the update.
func (d *runningDemo) rejectsOnlyExtensionEdits(typeURL string, snap xdsclient.TypeSnapshot) bool {
	if slices.ContainsFunc(snap.Entries, func(e xdsclient.Entry) bool { return e.Failure != nil }) {
		return false
	}
	found := false
	for _, part := range d.waypointServer.ConfigReport().Unapplied {
		switch {
		case part.TypeURL != typeURL:
		case part.StaleExtension:
			found = true
		case part.ServesLastGood || part.ShouldReportToIstiod:
			return false
		}
	}
	// The NACK for a plugin can outlast its cause, because it is revised in the
	// background.
	return found || typeURL == xdsclient.TypeExtensionConfig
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
		if snap.LastError != "" && snap.LastErrorTime.After(d.xdsPublishTime) && !d.rejectsOnlyExtensionEdits(t, snap) {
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
