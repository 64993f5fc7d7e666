package demo

import (
	"context"
	"fmt"
)

// Run starts the demo and serves until ctx ends: it prints a line for each request and takes changes of the manifests.
func Run(ctx context.Context, o Options) error {
	files, notes, err := readFiles(o)
	if err != nil {
		return err
	}
	s, err := start(ctx, o, files)
	if err != nil {
		return err
	}
	defer s.Close()
	changed := make(chan struct{}, 1)
	for _, path := range o.Paths {
		stop, err := watch(path, changed)
		if err != nil {
			return err
		}
		defer stop()
	}
	seen := s.lines.watch()
	s.greet(o.Out) // only now: a script may act on it at once
	s.say(notes)
	if o.Traffic {
		defer s.startTraffic(ctx)()
	}
	for {
		select {
		case <-ctx.Done():
			fmt.Fprintln(o.Out)
			return nil
		case x := <-seen:
			why := ""
			if x.err == nil {
				why = explain(x)
			}
			fmt.Fprint(o.Out, x.text(why))
		case <-changed:
			s.reload(ctx)
		}
	}
}

// reload takes the manifests as they are now. What is wrong with them is printed, and the former ones stay in force.
func (s *stack) reload(ctx context.Context) {
	files, notes, err := readFiles(s.o)
	if err == nil {
		err = s.apply(ctx, files)
	}
	if err != nil {
		fmt.Fprintf(s.o.Out, "failed to reload the manifests; the previous configuration stays in effect:\n%v\n", err)
		return
	}
	m := s.mesh.Load()
	s.say(notes)
	fmt.Fprintf(s.o.Out, "applied manifests: %d services, %d policies, %d routes\n", len(m.Services), len(m.Policies), len(m.Routes))
}

// This prints notes, followed by the warnings about the current manifests.
func (s *stack) say(notes []string) {
	for _, n := range notes {
		fmt.Fprintln(s.o.Out, "note:", n)
	}
	for _, w := range s.mesh.Load().Warnings {
		fmt.Fprintln(s.o.Out, "warning:", w)
	}
}
