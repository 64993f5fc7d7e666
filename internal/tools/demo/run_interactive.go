package demo

import (
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

// Run starts the demo and serves requests until ctx is canceled. It prints a
// line for each request and reloads the manifests when they change.
func Run(ctx context.Context, o Options) error {
	files, notes, err := readManifests(o)
	if err != nil {
		return InputError{err}
	}
	d, err := startEnvironment(ctx, o, files)
	if err != nil {
		return err
	}
	defer d.Close()
	changed := make(chan struct{}, 1)
	for _, path := range o.ManifestPaths {
		if path == "-" {
			continue
		}
		stop, err := watchManifests(path, changed)
		if err != nil {
			return err
		}
		defer stop()
	}
	seen := d.requestLog.subscribeToCompletedRequests()
	// Print the banner last, because a script may start sending requests as
	// soon as it appears.
	d.printBanner(o.Out)
	d.printNotes(notes)
	if o.GenerateTraffic {
		defer d.startTraffic(ctx)()
	}
	pluginCheck := time.NewTicker(pluginCheckInterval)
	defer pluginCheck.Stop()
	for {
		select {
		case <-pluginCheck.C:
			d.warnAboutPlugins()
		case <-ctx.Done():
			fmt.Fprintln(o.Out)
			return nil
		case r := <-seen:
			fmt.Fprint(o.Out, r.format())
		case text := <-d.warnings:
			fmt.Fprintln(o.Out, "warning:", text)
		case <-changed:
			d.reload(ctx)
		}
	}
}

// reload reads and applies the manifests again. If they are invalid, it prints
// the error and keeps the previous configuration.
func (d *runningDemo) reload(ctx context.Context) {
	files, notes, err := readManifests(d.opts)
	if err == nil && reflect.DeepEqual(files, d.files) {
		return // another file in the directory changed
	}
	d.files = files
	if err == nil {
		err = d.applyManifests(ctx, files)
	}
	if err != nil {
		fmt.Fprintf(d.opts.Out,
			"failed to reload the manifests; the previous configuration stays in effect:\n%v\n", err)
		return
	}
	m := d.mesh.Load()
	d.printNotes(notes)
	fmt.Fprintf(d.opts.Out, "applied manifests: %s, %s, %s\n", plural.Count(len(m.Services), "service", "services"),
		plural.Count(len(m.Policies), "policy", "policies"), plural.Count(len(m.Routes), "route", "routes"))
}

// printNotes prints notes, followed by the warnings about the current
// manifests.
func (d *runningDemo) printNotes(notes []string) {
	for _, n := range notes {
		fmt.Fprintln(d.opts.Out, "note:", n)
	}
	for _, w := range d.mesh.Load().Warnings {
		fmt.Fprintln(d.opts.Out, "warning:", w)
	}
}
