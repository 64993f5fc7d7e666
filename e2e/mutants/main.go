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
var packageGroups = map[string][]string{
	"access": {"authz", "authz/rbac", "authz/istio", "authz/httpauthz", "authz/grpcauthz", "waypoint/filters/rbac",
		"waypoint/filters/jwtauthn", "waypoint/filters/extauthz",
		"waypoint/identity"},
	"path": {
		"waypoint/exchange", "waypoint/route", "waypoint/cluster", "waypoint/h1", "waypoint/h2", "waypoint/hbone",
		"waypoint/tcpproxy",
	},
}

// lineNumber is what changes of a fault when the code above it does.
var lineNumberRegexp = regexp.MustCompile(`\.go:\d+:`)

// options are the command's flags.
type options struct {
	seed                  uint64
	sampleSize, jobs      int
	groups, survivorsFile string
	shortTestsOnly        bool
}

func main() {
	log.SetFlags(0)
	var o options
	flag.Uint64Var(&o.seed, "seed", 1, "which sample")
	flag.IntVar(&o.sampleSize, "n", 300, "how many faults in each group; 0: all")
	flag.IntVar(&o.jobs, "j", runtime.NumCPU(), "how many at a time")
	flag.StringVar(&o.groups, "in", "access,path",
		"the groups: access is what decides about it, path is what requests and their bytes go through; or folders "+
			"of packages")
	flag.BoolVar(&o.shortTestsOnly, "alone", false,
		"run the short tests of the package alone: much quicker, and more survive")
	flag.StringVar(&o.survivorsFile, "again", "",
		"a file with the output of another run: only its survivors are planted, as far as the code still has them")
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
	for name := range strings.SplitSeq(o.groups, ",") {
		dirs := packageGroups[name]
		if dirs == nil {
			dirs = []string{name}
		}
		mutations, err := m.sampleMutations(dirs, o)
		if err != nil {
			return err
		}
		survived := 0
		for _, pkgDir := range dirs {
			own := slices.DeleteFunc(slices.Clone(mutations), func(f mutation) bool {
				return f.file.pkg.relDir != pkgDir
			})
			n, err := m.testMutations(ctx, own, o)
			if err != nil {
				return err
			}
			survived += n
		}
		table += fmt.Sprintf("| %s | %d | %d | %d |\n", name, len(mutations), len(mutations)-survived, survived)
	}
	fmt.Print("\n", table)
	return nil
}

// sample returns the seed's faults in some packages. Each of them compiles.
func (m *module) sampleMutations(dirs []string, o options) (sample []mutation, _ error) {
	var mutations []mutation
	for _, pkgDir := range dirs {
		s, err := m.loadPackage(pkgDir)
		if err != nil {
			return nil, err
		}
		for _, f := range s.files {
			mutations = append(mutations, listMutations(f)...)
		}
	}
	rng := rand.New(rand.NewPCG(o.seed, 1)) //nolint:gosec // a sample that can be repeated
	rng.Shuffle(len(mutations), func(i, j int) { mutations[i], mutations[j] = mutations[j], mutations[i] })
	if o.survivorsFile != "" {
		before, err := os.ReadFile(o.survivorsFile)
		if err != nil {
			return nil, err
		}
		survivors := lineNumberRegexp.ReplaceAllString(string(before), ".go:")
		mutations = slices.DeleteFunc(mutations, func(f mutation) bool {
			return !strings.Contains(survivors, " "+lineNumberRegexp.ReplaceAllString(f.String(), ".go:")+"\n")
		})
	}
	for _, f := range mutations {
		if (o.sampleSize == 0 || len(sample) < o.sampleSize) && f.compiles() {
			sample = append(sample, f)
		}
	}
	return sample, nil
}

// plant tries the faults of one package, and prints those that survive.
func (m *module) testMutations(ctx context.Context, mutations []mutation, o options) (survived int, _ error) {
	if len(mutations) == 0 {
		return 0, nil
	}
	slices.SortFunc(mutations, func(a, b mutation) int {
		return cmp.Or(cmp.Compare(a.file.name, b.file.name), a.startOffset-b.startOffset)
	})
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	s := mutations[0].file.pkg
	short, err := m.newSuite(ctx, s, mutations, dir, o.jobs)
	if err != nil {
		return 0, err
	}
	var mu sync.Mutex
	err = forEachParallel(mutations, o.jobs, func(f mutation) (err error) {
		var killed bool
		if short.switchNumbers[f] > 0 {
			killed, err = short.killsMutation(ctx, f)
		} else {
			killed, err = m.killsMutation(ctx, f, "-short", "-timeout", "2m", s.ImportPath)
		}
		if !killed && err == nil && !o.shortTestsOnly {
			killed, err = m.killsMutation(ctx, f,
				append([]string{"-timeout", "5m", s.ImportPath}, m.importers[s.ImportPath]...)...)
		}
		if !killed && err == nil {
			mu.Lock()
			defer mu.Unlock()
			survived++
			fmt.Println("survives:", f)
		}
		return err
	})
	return survived, err
}
