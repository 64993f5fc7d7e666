package demo

import (
	"context"
	"fmt"
	"reflect"
)

// Run starts the demo and serves requests until ctx is canceled. It prints a
// line for each request and reloads the manifests when they change.
func Run(ctx context.Context, o Options) error {
	files, notes, err := readManifests(o)
	if err != nil {
		return InputError{err}
	}
	s, err := startEnvironment(ctx, o, files)
	if err != nil {
		return err
	}
	defer s.Close()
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
	seen := s.requestLog.subscribeToCompletedRequests()
	// Print the banner last, because a script may start sending requests as
	// soon as it appears.
	s.printBanner(o.Out)
	s.printNotes(notes)
	if o.GenerateTraffic {
		defer s.startTraffic(ctx)()
	}
	for {
		select {
		case <-ctx.Done():
			fmt.Fprintln(o.Out)
			return nil
		case x := <-seen:
			fmt.Fprint(o.Out, x.format())
		case text := <-s.warnings:
			fmt.Fprintln(o.Out, "warning:", text)
		case <-changed:
			s.reload(ctx)
		}
	}
}

// reload reads and applies the manifests again. If they are invalid, it prints
// the error and keeps the previous configuration.
func (s *runningDemo) reload(ctx context.Context) {
	files, notes, err := readManifests(s.opts)
	if err == nil && reflect.DeepEqual(files, s.files) {
		return // another file in the directory changed
	}
	s.files = files
	if err == nil {
		err = s.applyManifests(ctx, files)
	}
	if err != nil {
		fmt.Fprintf(s.opts.Out,
			"failed to reload the manifests; the previous configuration stays in effect:\n%v\n", err)
		return
	}
	m := s.mesh.Load()
	s.printNotes(notes)
	fmt.Fprintf(s.opts.Out, "applied manifests: %d services, %d policies, %d routes\n", len(m.Services),
		len(m.Policies), len(m.Routes))
}

// printNotes prints notes, followed by the warnings about the current
// manifests.
func (s *runningDemo) printNotes(notes []string) {
	for _, n := range notes {
		fmt.Fprintln(s.opts.Out, "note:", n)
	}
	for _, w := range s.mesh.Load().Warnings {
		fmt.Fprintln(s.opts.Out, "warning:", w)
	}
}
