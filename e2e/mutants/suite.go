package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// suite is the short tests of a package, compiled with faults behind switches.
type suite struct {
	*source
	binary  string
	numbers map[fault]int
	tests   []*test // the quickest first

	lately sync.Map // by *file: the test that has noticed the last fault in it
}

// test is one of a suite, as it ran without a fault.
type test struct {
	name    string
	took    time.Duration
	reaches map[int]bool // switches
}

// newSuite compiles the tests into dir, and finds out which switches each reaches. Tests that fail by themselves would notice everything: that is an error.
func (m *module) newSuite(ctx context.Context, s *source, faults []fault, dir string, jobs int) (*suite, error) {
	files, numbers, err := s.withSwitches(faults)
	if err != nil {
		return nil, err
	}
	overlay, err := writeOverlay(dir, files)
	if err != nil {
		return nil, err
	}
	u := &suite{source: s, binary: filepath.Join(dir, "test"), numbers: numbers}
	if out, err := m.goTest(ctx, "-overlay", overlay, "-c", "-o", u.binary, s.ImportPath); err != nil {
		return nil, fmt.Errorf("%w: %s", err, out)
	}
	names, err := exec.CommandContext(ctx, u.binary, "-test.list", "^(Test|Fuzz|Example)").Output() //nolint:gosec // built above
	if err != nil {
		return nil, err
	}
	for name := range strings.FieldsSeq(string(names)) {
		u.tests = append(u.tests, &test{name: name, reaches: map[int]bool{}})
	}
	err = each(u.tests, 2*jobs, func(t *test) error { return u.learn(ctx, t, filepath.Join(dir, t.name)) }) // many of them wait
	slices.SortFunc(u.tests, func(a, b *test) int { return cmp.Compare(a.took, b.took) })
	return u, err
}

func (u *suite) learn(ctx context.Context, t *test, log string) error {
	if err := os.WriteFile(log, nil, 0o600); err != nil {
		return err
	}
	began := time.Now()
	if out, err := u.run(ctx, []*test{t}, 5*time.Minute, "MUTANT_LOG="+log); err != nil {
		return fmt.Errorf("%s of %s fails without a fault: %w\n%s", t.name, u.folder, err, out)
	}
	t.took = time.Since(began)
	reached, err := os.ReadFile(log) //nolint:gosec // our own
	for word := range strings.FieldsSeq(string(reached)) {
		n, _ := strconv.Atoi(word) // as the switchboard has written it
		t.reaches[n] = true
	}
	return err
}

// run runs tests. One that hangs, or takes all memory, fails.
func (u *suite) run(ctx context.Context, tests []*test, patience time.Duration, env string) ([]byte, error) {
	var names []string
	for _, t := range tests {
		names = append(names, t.name)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	c := exec.CommandContext(ctx, u.binary, "-test.short", "-test.failfast", "-test.parallel", "8", "-test.run", "^("+strings.Join(names, "|")+")$") //nolint:gosec // our own
	c.Dir, c.Env, c.WaitDelay = u.Dir, append(os.Environ(), env), time.Second
	return c.CombinedOutput()
}

// notices runs the tests that reach a fault: first the one that has noticed its neighbour, then ever slower ones.
func (u *suite) notices(ctx context.Context, f fault) (bool, error) {
	n := u.numbers[f]
	tests := slices.DeleteFunc(slices.Clone(u.tests), func(t *test) bool { return !t.reaches[n] })
	var batches [][]*test
	if last, ok := u.lately.Load(f.in); ok {
		if i := slices.Index(tests, last.(*test)); i >= 0 && tests[i].took < time.Second {
			batches = [][]*test{{tests[i]}}
			tests = slices.Delete(tests, i, i+1)
		}
	}
	for limit := 100 * time.Millisecond; len(tests) > 0; limit *= 4 {
		k := 1
		for k < len(tests) && tests[k].took < limit {
			k++
		}
		batches, tests = append(batches, tests[:k]), tests[k:]
	}
	for _, batch := range batches {
		patience := 2 * time.Second
		for _, t := range batch {
			patience += 3 * t.took
		}
		out, err := u.run(ctx, batch, patience, "MUTANT="+strconv.Itoa(n))
		_, failed := errors.AsType[*exec.ExitError](err)
		if ctx.Err() != nil || err != nil && !failed {
			return false, cmp.Or(ctx.Err(), err)
		}
		if failed {
			i := slices.IndexFunc(batch, func(t *test) bool { return strings.Contains(string(out), "FAIL: "+t.name+" ") })
			u.lately.Store(f.in, batch[max(i, 0)])
			return true, nil
		}
	}
	return false, nil
}

// each calls f for all, so many at a time, until one fails.
func each[T any](all []T, jobs int, f func(T) error) error {
	next, errs := make(chan T, len(all)), make([]error, max(jobs, 1))
	for _, one := range all {
		next <- one
	}
	close(next)
	var workers sync.WaitGroup
	for i := range errs {
		workers.Go(func() {
			for one := range next {
				if errs[i] = f(one); errs[i] != nil {
					for range next { //nolint:revive // so that the others end, too
					}
				}
			}
		})
	}
	workers.Wait()
	return cmp.Or(errs...)
}
