// Command mutants plants faults in the code, one at a time, and tells which of them no test notices: a condition turned round, a statement that is missing, a
// return after a refusal that does not return.
//
//	make mutants SEED=7 ARGS='-n 100 -in access' | tee survivors
//	make mutants ARGS='-again $PWD/survivors'
//
// The faults are a sample, another one for each seed. The code itself is not touched: the compiler is given another text of its files (go test -overlay). First
// the short tests of the package are run, and if they notice nothing, all of its tests and those of the packages that import it. A survivor is a test that is missing,
// or code that makes no difference; some are neither, and change what nobody can see.
//
// The mutation tools that there are either change files in place or plant no missing statements, and none takes a sample.
package main

import (
	"cmp"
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
var groups = map[string][]string{
	"access": {"authz", "authz/rbac", "authz/istio", "authz/httpauthz", "authz/grpcauthz", "waypoint/filters/rbac", "waypoint/filters/jwtauthn", "waypoint/filters/extauthz",
		"waypoint/identity"},
	"path": {"waypoint/exchange", "waypoint/route", "waypoint/cluster", "waypoint/h1", "waypoint/h2", "waypoint/hbone", "waypoint/tcpproxy"},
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
	flag.IntVar(&o.n, "n", 300, "how many faults in each group; 0: all")
	flag.IntVar(&o.jobs, "j", runtime.NumCPU(), "how many at a time")
	flag.StringVar(&o.in, "in", "access,path", "the groups: access is what decides about it, path is what requests and their bytes go through; or folders of packages")
	flag.BoolVar(&o.alone, "alone", false, "run the short tests of the package alone: much quicker, and more survive")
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
	for name := range strings.SplitSeq(o.in, ",") {
		folders := groups[name]
		if folders == nil {
			folders = []string{name}
		}
		faults, err := m.sample(folders, o)
		if err != nil {
			return err
		}
		survived := 0
		for _, folder := range folders {
			own := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.in.of.folder != folder })
			n, err := m.plant(ctx, own, o)
			if err != nil {
				return err
			}
			survived += n
		}
		table += fmt.Sprintf("| %s | %d | %d | %d |\n", name, len(faults), len(faults)-survived, survived)
	}
	fmt.Print("\n", table)
	return nil
}

// sample returns the seed's faults in some packages. Each of them compiles.
func (m *module) sample(folders []string, o options) (sample []fault, _ error) {
	var faults []fault
	for _, folder := range folders {
		s, err := m.source(folder)
		if err != nil {
			return nil, err
		}
		for _, f := range s.files {
			faults = append(faults, faultsOf(f)...)
		}
	}
	rng := rand.New(rand.NewPCG(o.seed, 1)) //nolint:gosec // a sample that can be repeated
	rng.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	if o.again != "" {
		before, err := os.ReadFile(o.again)
		if err != nil {
			return nil, err
		}
		survivors := lineNumber.ReplaceAllString(string(before), ".go:")
		faults = slices.DeleteFunc(faults, func(f fault) bool {
			return !strings.Contains(survivors, " "+lineNumber.ReplaceAllString(f.String(), ".go:")+"\n")
		})
	}
	for _, f := range faults {
		if (o.n == 0 || len(sample) < o.n) && f.compiles() {
			sample = append(sample, f)
		}
	}
	return sample, nil
}

// plant tries the faults of one package, and prints those that survive.
func (m *module) plant(ctx context.Context, faults []fault, o options) (survived int, _ error) {
	if len(faults) == 0 {
		return 0, nil
	}
	slices.SortFunc(faults, func(a, b fault) int { return cmp.Or(cmp.Compare(a.in.name, b.in.name), a.from-b.from) })
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	s := faults[0].in.of
	short, err := m.newSuite(ctx, s, faults, dir, o.jobs)
	if err != nil {
		return 0, err
	}
	var mu sync.Mutex
	err = each(faults, o.jobs, func(f fault) (err error) {
		var noticed bool
		if short.numbers[f] > 0 {
			noticed, err = short.notices(ctx, f)
		} else {
			noticed, err = m.notices(ctx, f, "-short", "-timeout", "2m", s.ImportPath)
		}
		if !noticed && err == nil && !o.alone {
			noticed, err = m.notices(ctx, f, append([]string{"-timeout", "5m", s.ImportPath}, m.importers[s.ImportPath]...)...)
		}
		if !noticed && err == nil {
			mu.Lock()
			defer mu.Unlock()
			survived++
			fmt.Println("survives:", f)
		}
		return err
	})
	return survived, err
}
