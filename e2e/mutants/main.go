// Command mutants performs mutation testing. It applies one mutation at a time
// and reports those that no test detects. Typical mutations negate a condition,
// remove a statement, or remove the early return after a failed check.
//
//	make mutants SEED=7 ARGS='-n 100 -in datapath' | tee survivors
//	make mutants ARGS='-alone -in waypoint/config -files lastgood_'
//	make mutants ARGS='-command -n 30 -in authz/x/model/policydiff'
//	make mutants ARGS='-again $PWD/survivors'
//
// Each seed selects a different sample of mutations. The source files are not
// modified; the compiler receives the mutated source through go test -overlay.
// The package's short tests run first. If they pass, all of its tests and those
// of its importers run, which takes minutes; -alone and -command run fewer. A
// surviving mutation indicates a missing test or redundant code, although some
// mutations simply have no observable effect.
//
// Existing mutation testing tools either modify files in place or do not remove
// statements, and none of them supports sampling.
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

// packageGroups maps the group names that -in accepts to the directories of the
// packages to mutate.
var packageGroups = map[string][]string{
	"authorization": {"authz", "authz/rbac", "authz/istio", "authz/httpauthz", "authz/grpcauthz", "waypoint/filters/rbac",
		"waypoint/filters/jwtauthn", "authz/x/jwtverify", "authz/x/jwtrule", "waypoint/filters/extauthz",
		"waypoint/identity"},
	"datapath": {
		"waypoint/exchange", "waypoint/route", "waypoint/cluster", "waypoint/wire/h1", "waypoint/wire/h2", "waypoint/wire/hbone",
		"waypoint/tcpproxy",
	},
	"commands": {"internal/tools/policy/observe", "telemetry/tap", "authz/x/model/mesh"},
	"verdicts": {
		"waypoint/config", "internal/tools/policy/lint", "authz/x/model/policydiff", "authz/x/model/solver", "internal/conformance",
		"authz/x/model/verdict", "internal/tools/cluster/rollout", "internal/tools/cluster/trafficdiff",
	},
}

// commandsByPackage maps the directory of a package to those of the packages that
// test it through a command, for -command.
var commandsByPackage = map[string][]string{
	"waypoint/config":                    {"waypoint"},
	"internal/tools/policy/lint":         {"internal/tools/policy/authzcmd", "internal/cli"},
	"authz/x/model/policydiff":           {"internal/tools/policy/authzcmd", "internal/cli"},
	"authz/x/model/solver":               {"internal/tools/policy/authzcmd", "internal/cli"},
	"authz/x/model/verdict":              {"internal/conformance", "internal/tools/cluster/rollout", "internal/cli"},
	"internal/conformance":               {"internal/cli"},
	"internal/tools/policy/observe":      {"internal/tools/policy/authzcmd"},
	"internal/tools/cluster/rollout":     {"internal/cli"},
	"internal/tools/cluster/trafficdiff": {"internal/tools/cluster/rollout", "internal/cli"},
}

// lineNumberRegexp matches the line number in a mutation's description, which
// changes whenever the code above it does.
var lineNumberRegexp = regexp.MustCompile(`\.go:\d+:`)

// commandFlags holds the command-line flags.
type commandFlags struct {
	seed                                    uint64
	mutationSampleSize, parallelJobs        int
	packageGroupNames, survivingMutantsFile string
	shortTestsOnly, withCommand             bool
	files                                   regexp.Regexp
}

func main() {
	log.SetFlags(0)
	var o commandFlags
	flag.Uint64Var(&o.seed, "seed", 1, "seed of the random sample")
	flag.IntVar(&o.mutationSampleSize, "n", 300, "number of mutants in each group; 0 means all")
	flag.IntVar(&o.parallelJobs, "j", runtime.NumCPU(), "number of mutants to test in parallel")
	flag.StringVar(&o.packageGroupNames, "in", "authorization,datapath,commands,verdicts",
		"comma-separated package directories or groups of packages to mutate")
	flag.TextVar(&o.files, "files", regexp.MustCompile(""), "mutate only the files whose path matches this `regexp`")
	flag.BoolVar(&o.shortTestsOnly, "alone", false,
		"run only the short tests of the mutated package, which is faster but catches less")
	flag.BoolVar(&o.withCommand, "command", false,
		"run only the short tests of the mutated package and of the command that uses it")
	flag.StringVar(&o.survivingMutantsFile, "again", "",
		"file with the output of an earlier run, whose survivors to test again")
	flag.Parse()
	if err := runMutationTests(o); err != nil {
		log.Fatal(err)
	}
}

func runMutationTests(o commandFlags) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	m, err := newModule(ctx, "../..")
	if err != nil {
		return err
	}
	table := "| | planted | noticed | survived |\n|---|---|---|---|\n"
	for name := range strings.SplitSeq(o.packageGroupNames, ",") {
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
			own := slices.DeleteFunc(slices.Clone(mutations), func(mu mutation) bool {
				return mu.file.pkg.relDir != pkgDir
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

// sampleMutations returns a random sample of the possible source mutations in
// the packages in dirs. o.seed determines the sample. Every returned mutation
// compiles.
func (m *goModule) sampleMutations(dirs []string, o commandFlags) (sample []mutation, _ error) {
	var mutations []mutation
	for _, pkgDir := range dirs {
		s, err := m.loadPackage(pkgDir)
		if err != nil {
			return nil, err
		}
		for _, f := range s.files {
			if o.files.MatchString(f.name) {
				mutations = append(mutations, listMutations(f)...)
			}
		}
	}
	rng := rand.New(rand.NewPCG(o.seed, 1)) // the sample must be reproducible
	rng.Shuffle(len(mutations), func(i, j int) { mutations[i], mutations[j] = mutations[j], mutations[i] })
	if o.survivingMutantsFile != "" {
		before, err := os.ReadFile(o.survivingMutantsFile)
		if err != nil {
			return nil, err
		}
		survivors := lineNumberRegexp.ReplaceAllString(string(before), ".go:")
		mutations = slices.DeleteFunc(mutations, func(mu mutation) bool {
			return !strings.Contains(survivors, " "+lineNumberRegexp.ReplaceAllString(mu.String(), ".go:")+"\n")
		})
	}
	for _, f := range mutations {
		if (o.mutationSampleSize == 0 || len(sample) < o.mutationSampleSize) && f.compiles() {
			sample = append(sample, f)
		}
	}
	return sample, nil
}

// testMutations runs the tests against each of the given mutations, which must
// belong to one package. It prints the mutations that no test detects and
// returns their number.
func (m *goModule) testMutations(ctx context.Context, mutations []mutation, o commandFlags) (survived int, err error) {
	if len(mutations) == 0 {
		return 0, nil
	}
	slices.SortFunc(mutations, func(a, b mutation) int {
		return cmp.Or(cmp.Compare(a.file.name, b.file.name), a.startOffset-b.startOffset)
	})
	s := mutations[0].file.pkg
	testedDirs := []string{s.relDir}
	if o.withCommand {
		testedDirs = append(testedDirs, commandsByPackage[s.relDir]...)
	}
	for _, dir := range testedDirs {
		mutations, err = m.runShortTests(ctx, m.packages[dir], mutations, o.parallelJobs)
		if err != nil {
			return 0, err
		}
	}
	if !o.shortTestsOnly && !o.withCommand {
		args := append([]string{"-timeout", "5m", s.ImportPath}, m.importersByPackage[s.ImportPath]...)
		mutations, err = survivors(mutations, o.parallelJobs, func(mu mutation) (bool, error) {
			return m.testsKillMutation(ctx, mu, args...)
		})
		if err != nil {
			return 0, err
		}
	}
	for _, mu := range mutations {
		fmt.Println("survives:", mu)
	}
	return len(mutations), nil
}

// runShortTests returns the mutations that the short tests of tested do not detect.
func (m *goModule) runShortTests(
	ctx context.Context, tested *listedPackage, mutations []mutation, jobs int,
) ([]mutation, error) {
	if len(mutations) == 0 {
		return nil, nil
	}
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	binary, err := m.buildMutantTestBinary(ctx, tested, mutations, dir, jobs)
	if err != nil {
		return nil, err
	}
	return survivors(mutations, jobs, func(mu mutation) (bool, error) {
		if binary.idByMutation[mu] > 0 {
			return binary.killsMutation(ctx, mu)
		}
		return m.testsKillMutation(ctx, mu, "-short", "-timeout", "2m", tested.ImportPath)
	})
}

// survivors returns the mutations for which kills returns false, in their order.
func survivors(mutations []mutation, jobs int, kills func(mutation) (bool, error)) ([]mutation, error) {
	var killed sync.Map
	err := forEachParallel(mutations, jobs, func(mu mutation) error {
		isKilled, err := kills(mu)
		if isKilled {
			killed.Store(mu, true)
		}
		return err
	})
	return slices.DeleteFunc(slices.Clone(mutations), func(mu mutation) bool {
		_, isKilled := killed.Load(mu)
		return isKilled
	}), err
}
