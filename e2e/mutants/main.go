// Command mutants plants faults in the code, one at a time, and tells which of them no test notices: a condition turned round, a statement that is missing, a
// return after a refusal that does not return.
//
//	make mutants SEED=7 ARGS='-n 100 -in access' | tee survivors
//	make mutants ARGS='-again $PWD/survivors'
//
// The faults are a sample, another one for each seed. The code itself is not touched: the compiler is given another text of one file (go test -overlay). First
// the tests of the package are run, and if they notice nothing, those of the packages that import it. A survivor is a test that is missing, or code that makes no
// difference; some are neither, and change what nobody can see.
//
// The mutation tools that there are either change files in place or plant no missing statements, and none takes a sample.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// groups are the packages that faults are planted in.
var groups = []struct {
	name     string
	packages []string
}{
	{"access", []string{"authz", "authz/rbac", "authz/istio", "authz/httpauthz", "authz/grpcauthz", "waypoint/filter/rbac", "waypoint/filter/jwtauthn", "waypoint/filter/extauthz",
		"waypoint/identity"}},
	{"path", []string{"waypoint/exchange", "waypoint/route", "waypoint/cluster", "waypoint/h1", "waypoint/h2", "waypoint/hbone", "waypoint/tcpproxy"}},
}

// lineNumber is what changes of a fault when the code above it does.
var lineNumber = regexp.MustCompile(`\.go:\d+:`)

// options are the command's flags.
type options struct {
	seed      uint64
	n, jobs   int
	in, again string
	alone     bool
}

func main() {
	log.SetFlags(0)
	var o options
	flag.Uint64Var(&o.seed, "seed", 1, "which sample")
	flag.IntVar(&o.n, "n", 300, "how many faults in each group")
	flag.IntVar(&o.jobs, "j", runtime.NumCPU(), "how many at a time")
	flag.StringVar(&o.in, "in", "access,path", "the groups: access is what decides about it, path is what requests and their bytes go through")
	flag.BoolVar(&o.alone, "alone", false, "run the tests of the package alone, and a tenth of the random ones (-short): quicker, and more survive")
	flag.StringVar(&o.again, "again", "", "a file with the output of another run: only its survivors are planted, as far as the code still has them")
	flag.Parse()
	if err := run(o); err != nil {
		log.Fatal(err)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	m, err := newModule(ctx, "../..")
	if err != nil {
		return err
	}
	table := "| | planted | noticed | survived |\n|---|---|---|---|\n"
	for _, g := range groups {
		if !slices.Contains(strings.Split(o.in, ","), g.name) || ctx.Err() != nil {
			continue
		}
		faults, err := m.sample(g.packages, o)
		if err != nil {
			return err
		}
		if err := m.baseline(ctx, g.packages); err != nil {
			return err
		}
		planted, noticed, err := m.plantAll(ctx, faults, o)
		if err != nil && ctx.Err() == nil { // after an interrupt, what there is is told
			return err
		}
		table += fmt.Sprintf("| %s | %d | %d | %d |\n", g.name, planted, noticed, planted-noticed)
	}
	fmt.Print("\n", table)
	return nil
}

// sample returns the faults of some packages in the order of the seed.
func (m *module) sample(packages []string, o options) ([]fault, error) {
	faults, err := m.faults(packages)
	if err != nil {
		return nil, err
	}
	rng := rand.New(rand.NewPCG(o.seed, 1)) //nolint:gosec // a sample that can be repeated
	rng.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	if o.again == "" {
		return faults, nil
	}
	before, err := os.ReadFile(o.again)
	if err != nil {
		return nil, err
	}
	survivors := lineNumber.ReplaceAllString(string(before), ".go:")
	return slices.DeleteFunc(faults, func(f fault) bool {
		return !strings.Contains(survivors, " "+lineNumber.ReplaceAllString(f.String(), ".go:")+"\n")
	}), nil
}

// plantAll plants the first faults that compile, and prints the survivors. Several are tried at a time, and counted in their order: so the sample is the seed's alone.
func (m *module) plantAll(ctx context.Context, faults []fault, o options) (planted, noticed int, err error) {
	type outcome struct {
		result result
		err    error
	}
	outcomes, next := make([]chan outcome, len(faults)), make(chan int, len(faults))
	for i := range faults {
		outcomes[i] = make(chan outcome, 1)
		next <- i
	}
	close(next)
	ctx, cancel := context.WithCancel(ctx)
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	for range max(o.jobs, 1) {
		workers.Go(func() {
			for i := range next {
				out := outcome{err: ctx.Err()}
				if out.err == nil {
					out.result, out.err = m.plant(ctx, faults[i], o.alone)
				}
				outcomes[i] <- out
			}
		})
	}
	for i := 0; i < len(faults) && planted < o.n; i++ {
		switch out := <-outcomes[i]; {
		case out.err != nil:
			return planted, noticed, out.err
		case out.result == isNoticed:
			planted, noticed = planted+1, noticed+1
		case out.result == survives: // what does not compile is no fault that anybody could commit
			planted++
			fmt.Printf("survives, %d of %d: %s\n", planted-noticed, planted, faults[i])
		}
	}
	return planted, noticed, nil
}
