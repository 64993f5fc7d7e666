package authzcmd

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/witness"
	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
)

// diffRun is one run of waypoint authz diff.
type diffRun struct {
	input
	choice
	mode string
	pods string
	// podsMode is what pods says.
	podsMode istio.Mode
	limit    int
	output   string
	names    [2]string // of the inputs
	sets     [2]*manifest.Set
	paths    [2]pathnorm.Options
	// changed are the policies that are not the same on both sides, by namespace/name.
	changed map[string]bool
	// unclear are the targets of which it is not known who decides for them.
	unclear []string
	// skipped is the skipped input that changed or that changes interact with.
	skipped skippedInput
	// clients may go other ways than those that policies name.
	clients []string
}

func diffCommand() *cobra.Command {
	var r diffRun
	c := &cobra.Command{
		Use:   "diff <old> <new>",
		Short: "Find requests whose decision changes between two sets of policies",
		Long: `Find requests whose decision changes between two sets of policies.

The command generates requests from the values in both sets, including requests
that only just match or miss each rule, and evaluates them against both. Requests
that change for the same reason are reported once, with the simplest example and
a command that reproduces it. Newly allowed requests are listed first.

This is a search, not a proof, so it can miss changes.

Exit codes: 0 if no change is found, 1 if a change is found, 2 if the input is
invalid or a change could not be compared.`,
		Example: `  waypoint authz diff policies.old/ policies/
  git show main:policies.yaml | waypoint authz diff - policies.yaml --for Service/shop/cart`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return errors.New("expected two arguments: the old and the new policies, each a file or directory")
			}
			return nil
		},
		RunE: r.run,
	}
	r.input.flags(c)
	if err := c.Flags().MarkHidden("filename"); err != nil { // the two arguments are the input
		panic(err)
	}
	r.choice.flags(c)
	c.Flags().StringVar(&r.mode, "path-normalization", "", modeHelp)
	c.Flags().StringVar(&r.pods, "pods", "", podsHelp)
	c.Flags().IntVar(&r.limit, "limit", witness.DefaultLimit, "maximum number of requests to generate per target")
	c.Flags().StringVarP(&r.output, "output", "o", "text", "output format: text, json or markdown (for a pull "+
		"request comment)")
	complete.Values(c, "output", "text", "json", "markdown")
	return c
}

// difference is what is found for targets that have the same policies.
type difference struct {
	Targets  []string `json:"targets"`
	Protocol string   `json:"protocol"`
	*policydiff.Report
	Commands []string `json:"commands"` // one for each change
}

func (r *diffRun) run(cmd *cobra.Command, args []string) error {
	switch {
	case r.output != "text" && r.output != "json" && r.output != "markdown":
		return fmt.Errorf("invalid --output %q: must be text, json or markdown", r.output)
	case r.limit < 1:
		return fmt.Errorf("invalid --limit %d: must be at least 1", r.limit)
	case len(r.files) > 0:
		return errors.New("diff does not accept -f; pass the inputs as arguments: diff <old> <new>")
	}
	if err := r.read(); err != nil {
		return err
	}
	var err error
	if r.podsMode, err = (&subjectFlags{pods: r.pods}).podMode(); err != nil {
		return err
	}
	r.cache = manifest.NewCache() // the two inputs are mostly the same
	r.overlays, r.quiet = true, true
	var sides [2][]manifest.Version
	for i, arg := range args {
		r.names[i], r.files = arg, []string{arg}
		var err error
		if sides[i], err = r.versions(cmd); err != nil {
			return err
		}
	}
	if err := r.counterparts(cmd, &sides); err != nil {
		return err
	}
	r.cache = nil // it is large
	if err := r.misspelt(); err != nil {
		return err
	}
	return r.each(cmd, r.pairs(cmd, sides))
}

// counterparts builds an overlay on both sides if it patches policies on one: a patch that comes or goes is a change.
func (r *diffRun) counterparts(cmd *cobra.Command, sides *[2][]manifest.Version) error {
	for i, side := range *sides {
		for _, v := range side {
			within, err := filepath.Rel(r.names[i], v.Folder)
			if !v.Built || err != nil {
				continue
			}
			other := filepath.Join(r.names[1-i], within)
			if _, err := os.Stat(other); err != nil || slices.ContainsFunc(sides[1-i], func(o manifest.Version) bool { return o.Folder == other }) {
				continue
			}
			one := input{files: []string{other}, namespace: r.namespace, cache: r.cache, quiet: true}
			set, err := one.load(cmd)
			if err != nil {
				return err
			}
			if r.variant != "" { // nothing else was asked for
				sides[1-i] = nil
			}
			sides[1-i] = append(sides[1-i], manifest.Version{Folder: other, Built: true, Set: set})
		}
	}
	return nil
}

// versionPair is what is compared: one version of the objects, before and after.
type versionPair struct {
	folder string
	sets   [2]*manifest.Set
}

// pairs puts the versions of both inputs together, by their folders there. What one input has in one version goes with each of the other.
func (r *diffRun) pairs(cmd *cobra.Command, sides [2][]manifest.Version) []versionPair {
	within := func(i int, v manifest.Version) string {
		if rest, err := filepath.Rel(r.names[i], v.Folder); err == nil && v.Folder != "" {
			return rest
		}
		return ""
	}
	var out []versionPair
	for i, side := range sides {
		other := sides[1-i]
		for _, v := range side {
			at := slices.IndexFunc(other, func(o manifest.Version) bool { return within(1-i, o) == within(i, v) })
			if at >= 0 && i == 1 || at < 0 && len(other) > 1 {
				if at < 0 && len(side) > 1 {
					fmt.Fprintf(cmd.ErrOrStderr(), "note: overlay or environment %s exists in only one of the two "+
						"inputs and was not compared\n", v.Folder)
				}
				continue // it is there, or comes with each of the other's
			}
			pair := versionPair{folder: within(i, v)}
			pair.sets[i], pair.sets[1-i] = v.Set, other[max(at, 0)].Set
			out = append(out, pair)
		}
	}
	return out
}

// compared is what is found for some versions.
type compared struct {
	folders       []string
	changes, text string
	code          int
}

// each compares version by version, and tells once what is the same for several. Those in which nothing changes are not told of if there are others.
func (r *diffRun) each(cmd *cobra.Command, pairs []versionPair) error {
	var all []*compared
	for _, pair := range pairs {
		as := *r
		if as.sets = pair.sets; len(pairs) > 1 {
			as.variant = pair.folder
		}
		one, err := as.report()
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(all, func(o *compared) bool { return o.changes == one.changes && o.code == one.code }); i >= 0 {
			one = all[i]
		} else {
			all = append(all, one)
		}
		one.folders = append(one.folders, cmp.Or(pair.folder, "the base files"))
	}
	if some := slices.DeleteFunc(slices.Clone(all), func(o *compared) bool { return o.code == exitOK }); len(some) > 0 {
		all = some
	}
	if len(all) > 1 && r.output == "json" {
		return errors.New("the results differ between the input's overlays or environments; -o json requires you " +
			"to choose one with --variant")
	}
	for _, one := range all {
		if r.output != "json" && len(pairs) > 1 {
			fmt.Fprintf(cmd.OutOrStdout(), map[string]string{"text": "with %s:\n", "markdown": "# With %s\n\n"}[r.output], strings.Join(one.folders, ", "))
		}
		fmt.Fprint(cmd.OutOrStdout(), one.text)
	}
	worst := exitOK
	for _, one := range all {
		worst = max(worst, one.code)
	}
	if worst != exitOK {
		return exit(worst)
	}
	return nil
}

// report is what is found for one pair of sets.
func (r *diffRun) report() (*compared, error) {
	var err error
	for i, set := range r.sets {
		if r.paths[i], err = normalization(set, r.mode); err != nil {
			return nil, err
		}
	}
	found, err := r.compare()
	if err != nil {
		return nil, err
	}
	r.skipped = r.skippedChanges(found)
	out := &compared{changes: r.skipped.files()}
	for _, d := range found {
		for i := range d.Changes {
			out.changes += fmt.Sprintln(d.Targets, d.Protocol, d.Changes[i])
		}
	}
	var b strings.Builder
	switch r.output {
	case "json":
		err = encodeJSON(&b, struct {
			Differences  []*difference `json:"differences"`
			NotCompared  []string      `json:"notCompared"`
			SkippedInput skippedInput  `json:"skippedInput,omitempty"`
		}{found, r.notCompared(found), r.skipped})
	case "markdown":
		r.writeMarkdown(&b, found)
	default:
		r.write(&b, found)
	}
	switch {
	case r.skipped.affectsResult():
		out.code = exitError
	case hasChanges(found):
		out.code = exitDenied
	case len(r.unclear) > 0 && len(r.changed) > 0:
		out.code = exitError
	}
	out.text = b.String()
	return out, err
}

func hasChanges(found []*difference) bool {
	return slices.ContainsFunc(found, func(d *difference) bool { return len(d.Changes) > 0 })
}

// skippedChanges returns the skipped input that differs between the two sides.
// It adds unchanged skipped input that applies to the same target as an edited
// policy, because that can hide the effect of the edit.
func (r *diffRun) skippedChanges(found []*difference) skippedInput {
	var edited []istio.Object
	for _, d := range found {
		for _, name := range d.Targets {
			if parts := strings.SplitN(name, "/", 3); len(d.Edits) > 0 && len(parts) == 3 {
				edited = append(edited, istio.Object{Kind: parts[0], Namespace: parts[1], Name: parts[2]})
			}
		}
	}
	var out skippedInput
	listed := map[string]bool{}
	for _, i := range []int{1, 0} {
		set, other := r.sets[i], map[[sha256.Size]byte]int{}
		for _, k := range r.sets[1-i].Skipped {
			other[k.Digest]++
		}
		for _, k := range skippedFor(set, targetsOf(r.For, r.namespace)...) {
			other[k.Digest]--
			switch {
			case other[k.Digest] < 0:
				k.Changed, k.AffectsResult = true, k.AffectsResult || k.Content == manifest.ContentTopology
			case i == 1 && slices.ContainsFunc(edited, func(o istio.Object) bool { return set.Affects(&k.Skip, o) }):
				k.AffectsResult = !hasChanges(found)
			default:
				continue
			}
			name, err := filepath.Rel(r.names[i], k.File)
			if err != nil {
				name = k.File
			}
			if !listed[name] {
				listed[name] = true
				out = append(out, k)
			}
		}
	}
	return out
}

// targets are what is compared: the one that is asked for, or all that either side has.
func (r *diffRun) targets() ([]string, error) {
	if r.For != "" {
		var errs []error
		for i := range r.sets { // one side may lack it
			if _, err := proxypath.Find(r.sets[i], r.question(r.For, r.TCP)); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", r.names[i], err))
			}
		}
		if len(errs) == len(r.sets) {
			return nil, errs[0]
		}
		return []string{r.For}, nil
	}
	var out []string
	for _, o := range slices.Concat(inParallel(r.sets[:], proxypath.Targets)...) {
		out = append(out, manifest.ObjectName(o))
	}
	if len(out) == 0 && !skippedFor(r.sets[0]).affectsResult() && !skippedFor(r.sets[1]).affectsResult() {
		for _, set := range r.sets {
			if len(set.Policies) == 0 && (len(set.Chains) > 0 || len(r.sets[0].Policies)+len(r.sets[1].Policies) == 0) {
				return nil, noPolicies(set, "diff")
			}
		}
		return nil, errors.New("no policy in either input applies to any of its Services or workloads; specify a " +
			"target such as --for Service/default/helloworld")
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// question is what is compared for.
func (r *diffRun) question(name string, tcp bool) proxypath.Options {
	o := proxypath.Options{Choice: r.Choice, Pods: r.podsMode}
	o.For, o.Namespace, o.TCP = name, r.namespace, tcp
	return o
}

// compare asks for every target once; targets that have the same policies go together.
func (r *diffRun) compare() ([]*difference, error) {
	targets, err := r.targets()
	if err != nil {
		return nil, err
	}
	if err := r.edited(); err != nil {
		return nil, err
	}
	r.clients = slices.Concat(proxypath.Clients(r.sets[0]), proxypath.Clients(r.sets[1]))
	slices.Sort(r.clients)
	r.clients = slices.Compact(r.clients)
	var out []*difference
	known := map[string]*difference{}
	for _, keyed := range inParallel(targets, r.keys) {
		for _, k := range keyed {
			name, tcp, key, same, err := k.target, k.tcp, k.key, k.same, k.err
			sides, o := r.sides(name, tcp)
			if err != nil && r.For == "" && !errors.As(err, new(manifest.Errors)) {
				r.unclear = append(r.unclear, fmt.Sprintf("%s was not compared: %v", name, err))
				continue
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			key += fmt.Sprint(o.Ports)
			if d := known[key]; d != nil {
				d.Targets = append(d.Targets, name)
				continue
			}
			report := &policydiff.Report{}
			if !same {
				if report, err = policydiff.Compare(sides[0], sides[1], o); err != nil {
					return nil, fmt.Errorf("%s: %w", name, err)
				}
			}
			d := &difference{Targets: []string{name}, Protocol: "HTTP", Report: report, Commands: []string{}}
			if tcp {
				d.Protocol = "TCP"
			}
			for _, c := range report.Changes {
				d.Commands = append(d.Commands, r.command(name, &c.Witness))
			}
			known[key] = d
			out = append(out, d)
		}
	}
	return out, nil
}

// targetKey is what [policydiff.Key] says of a target with one protocol.
type targetKey struct {
	target, key string
	tcp, same   bool
	err         error
}

func (r *diffRun) keys(target string) (out []targetKey) {
	for _, tcp := range r.protocols(target) {
		sides, _ := r.sides(target, tcp)
		key, same, err := policydiff.Key(sides[0], sides[1], func(policy string) bool { return r.changed[policy] })
		out = append(out, targetKey{target, key, tcp, same, err})
	}
	return out
}

// inParallel returns what f gives for each of all, in their order, and uses all processors.
func inParallel[In, Out any](all []In, f func(In) Out) []Out {
	out := make([]Out, len(all))
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(len(all), runtime.GOMAXPROCS(0)) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(all)); i = next.Add(1) - 1 {
				out[i] = f(all[i])
			}
		})
	}
	wg.Wait()
	return out
}

// ports are those that the Service has on either side, of HTTP or of the others. Nil: the input does not have the Service.
func (r *diffRun) ports(name string, tcp bool) []uint16 {
	o, err := manifest.ParseObjectIn(name, r.namespace)
	if err != nil {
		return nil
	}
	var out []uint16
	for _, set := range r.sets {
		s := set.Service(o)
		if s == nil {
			continue
		}
		for _, p := range s.Ports {
			if p.HTTP != tcp && !slices.Contains(out, p.Number) {
				out = append(out, p.Number)
			}
		}
	}
	return out
}

// protocols of a target: both if the input has the Service, and it has ports of both kinds.
func (r *diffRun) protocols(name string) []bool {
	switch http, tcp := r.ports(name, false), r.ports(name, true); {
	case r.TCP:
		return []bool{true}
	case http != nil && tcp != nil:
		return []bool{false, true}
	case tcp != nil:
		return []bool{true}
	}
	return []bool{false}
}

// sides of the comparison for a target.
func (r *diffRun) sides(name string, tcp bool) (sides [2]policydiff.Side, o policydiff.Options) {
	o.Limit, o.Clients = r.limit, r.clients
	if o.Ports = r.ports(name, tcp); len(o.Ports) == 1 {
		o.Defaults.Port = o.Ports[0]
	}
	for i, set := range r.sets {
		sides[i] = policydiff.Side{Set: set, Paths: r.paths[i], Options: r.question(name, tcp)}
		sides[i].Options.Exact = true
	}
	return sides, o
}

// edited finds the policies that are not the same on both sides, and what is wrong with any of them.
func (r *diffRun) edited() error {
	r.changed = map[string]bool{}
	for i, set := range r.sets {
		var errs []error
		for j := range set.Policies {
			p := &set.Policies[j].Policy
			other := r.sets[1-i].Policy(p.Namespace, p.Name)
			changed := other == nil || !proto.Equal(p.Spec, other.Spec) || p.Annotations[istio.DryRun] != other.Annotations[istio.DryRun]
			if changed {
				r.changed[p.Namespace+"/"+p.Name] = true
			}
			if i == 0 || changed { // the same has passed on the other side
				errs = append(errs, p.Validate(r.Version))
			}
		}
		if err := errors.Join(errs...); err != nil {
			return set.Locate(err)
		}
	}
	return nil
}

// command asks for a request on the new side.
func (r *diffRun) command(target string, q *query.Query) string {
	s := "waypoint authz check -f " + query.Quote(r.names[1]) + " --for " + query.Quote(target)
	if r.Waypoint != "" {
		s += " --waypoint " + query.Quote(r.Waypoint)
	}
	if r.pods != "" {
		s += " --pods " + r.pods
	}
	if r.mode != "" {
		s += " --path-normalization " + query.Quote(r.mode)
	}
	if r.namespace != "default" {
		s += " --namespace " + query.Quote(r.namespace)
	}
	if len(r.TrustDomains) > 0 {
		s += " --trust-domain " + query.Quote(strings.Join(r.TrustDomains, ","))
	}
	if r.version != "" {
		s += " --istio " + query.Quote(r.version)
	}
	if r.variant != "" {
		s += " --variant " + query.Quote(r.variant)
	}
	return s + " " + q.Flags()
}
