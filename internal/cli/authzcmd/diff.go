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

// A diffCommandRunner holds the flags and state of one run of "waypoint authz
// diff". In its two-element arrays, index 0 is the old input and index 1 is the
// new input.
type diffCommandRunner struct {
	inputFlags
	targetFlags
	pathNormalization    string
	podDataplaneModeFlag string
	// podDataplaneMode is the parsed value of --pods.
	podDataplaneMode           istio.Mode
	maxRequestsPerTarget       int
	outputFormat               string
	oldAndNewInputNames        [2]string // the two command-line arguments
	oldAndNewManifests         [2]*manifest.Set
	oldAndNewPathNormalization [2]pathnorm.Options
	// changedPolicies is the set of policies that differ between the two
	// inputs, keyed by namespace/name.
	changedPolicies map[string]bool
	// uncomparedTargetMessages has a message for each target that was not
	// compared because its enforcing proxies could not be determined.
	uncomparedTargetMessages []string
	// unevaluatedInputFiles lists the unevaluated input files that differ
	// between the two sides or that could hide the effect of a change.
	unevaluatedInputFiles unevaluatedManifestFiles
	// extraClientIdentities are additional identities to test, because their
	// requests may pass other proxies than those of the clients that the
	// policies name.
	extraClientIdentities []string
}

func diffCommand() *cobra.Command {
	var r diffCommandRunner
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
	r.inputFlags.register(c)
	if err := c.Flags().MarkHidden("filename"); err != nil { // the two arguments are the input
		panic(err)
	}
	r.targetFlags.register(c)
	c.Flags().StringVar(&r.pathNormalization, "path-normalization", "", pathNormalizationHelp)
	c.Flags().StringVar(&r.podDataplaneModeFlag, "pods", "", podDataplaneModeFlagHelp)
	c.Flags().IntVar(&r.maxRequestsPerTarget, "limit", witness.DefaultMaxRequests,
		"maximum number of requests to generate per target")
	c.Flags().StringVarP(&r.outputFormat, "output", "o", "text", "output format: text, json or markdown (for a pull "+
		"request comment)")
	complete.FlagValues(c, "output", "text", "json", "markdown")
	return c
}

// A changedDecisionsForServices holds the authorization decisions that differ
// between the old and the new policies, for a group of Services or workloads to
// which the same policies apply.
type changedDecisionsForServices struct {
	Targets  []string `json:"targets"`
	Protocol string   `json:"protocol"`
	*policydiff.Report
	// CheckCommandLines has a "waypoint authz check" command for each change.
	CheckCommandLines []string `json:"commands"`
}

func (r *diffCommandRunner) run(cmd *cobra.Command, args []string) error {
	switch {
	case r.outputFormat != "text" && r.outputFormat != "json" && r.outputFormat != "markdown":
		return fmt.Errorf("invalid --output %q: must be text, json or markdown", r.outputFormat)
	case r.maxRequestsPerTarget < 1:
		return fmt.Errorf("invalid --limit %d: must be at least 1", r.maxRequestsPerTarget)
	case len(r.files) > 0:
		return errors.New("diff does not accept -f; pass the inputs as arguments: diff <old> <new>")
	}
	if err := r.parseIstioVersion(); err != nil {
		return err
	}
	var err error
	if r.podDataplaneMode, err = (&flagsForSelectingProxy{
		podDataplaneModeFlag: r.podDataplaneModeFlag,
	}).podDataplaneMode(); err != nil {
		return err
	}
	r.manifestCache = manifest.NewParseCache() // the two inputs are mostly the same
	r.buildKustomizeOverlays, r.quiet = true, true
	var sides [2][]manifest.OverlayManifests
	for i, arg := range args {
		r.oldAndNewInputNames[i], r.files = arg, []string{arg}
		var err error
		if sides[i], err = r.loadManifestsPerOverlay(cmd); err != nil {
			return err
		}
	}
	if err := r.buildMissingOverlays(cmd, &sides); err != nil {
		return err
	}
	r.manifestCache = nil // release the cache, which is large
	if err := r.checkExcludesMatched(); err != nil {
		return err
	}
	return r.compareOverlays(cmd, r.matchOldAndNewOverlays(cmd, sides))
}

// buildMissingOverlays ensures that the old and the new manifests of a diff
// include the same kustomize overlays. An overlay is normally built only if it
// patches policies. If that is true in just one of the two versions, this
// function builds the overlay in the other version too. An added or removed
// patch then appears in the diff.
func (r *diffCommandRunner) buildMissingOverlays(cmd *cobra.Command, sides *[2][]manifest.OverlayManifests) error {
	for i, side := range *sides {
		for _, v := range side {
			relativeDir, err := filepath.Rel(r.oldAndNewInputNames[i], v.OverlayPath)
			if !v.IsKustomizeBuildOutput || err != nil {
				continue
			}
			other := filepath.Join(r.oldAndNewInputNames[1-i], relativeDir)
			if _, err := os.Stat(other); err != nil ||
				slices.ContainsFunc(sides[1-i], func(o manifest.OverlayManifests) bool {
					return o.OverlayPath == other
				}) {
				continue
			}
			one := inputFlags{
				files: []string{other}, namespace: r.namespace, manifestCache: r.manifestCache, quiet: true,
			}
			set, err := one.loadManifests(cmd)
			if err != nil {
				return err
			}
			if r.overlayName != "" { // compare only the selected variant
				sides[1-i] = nil
			}
			sides[1-i] = append(sides[1-i],
				manifest.OverlayManifests{OverlayPath: other, IsKustomizeBuildOutput: true, Set: set})
		}
	}
	return nil
}

// A kustomizeOverlayBeforeAndAfter holds the old and the new Kubernetes
// resources of one kustomize overlay or environment.
type kustomizeOverlayBeforeAndAfter struct {
	dirRelativeToInputRoot string
	oldAndNewManifests     [2]*manifest.Set
}

// matchOldAndNewOverlays matches each kustomize overlay or environment of the
// old input with the one of the new input that has the same relative directory.
// If one input has only a single set of manifests, that set is matched with
// every overlay of the other input.
func (r *diffCommandRunner) matchOldAndNewOverlays(
	cmd *cobra.Command, sides [2][]manifest.OverlayManifests,
) []kustomizeOverlayBeforeAndAfter {
	relativeDir := func(i int, v manifest.OverlayManifests) string {
		if rest, err := filepath.Rel(r.oldAndNewInputNames[i], v.OverlayPath); err == nil && v.OverlayPath != "" {
			return rest
		}
		return ""
	}
	var out []kustomizeOverlayBeforeAndAfter
	for i, side := range sides {
		other := sides[1-i]
		for _, v := range side {
			at := slices.IndexFunc(other, func(o manifest.OverlayManifests) bool {
				return relativeDir(1-i, o) == relativeDir(i, v)
			})
			if at >= 0 && i == 1 || at < 0 && len(other) > 1 {
				if at < 0 && len(side) > 1 {
					fmt.Fprintf(cmd.ErrOrStderr(), "note: overlay or environment %s exists in only one of the two "+
						"inputs and was not compared\n", v.OverlayPath)
				}
				// The variant is already paired, will be paired from the other
				// side, or has no counterpart.
				continue
			}
			pair := kustomizeOverlayBeforeAndAfter{dirRelativeToInputRoot: relativeDir(i, v)}
			pair.oldAndNewManifests[i], pair.oldAndNewManifests[1-i] = v.Set, other[max(at, 0)].Set
			out = append(out, pair)
		}
	}
	return out
}

// An overlayDiffReport is the output of "waypoint authz diff" for one or more
// kustomize overlays or environments in which the same authorization decisions
// change.
type overlayDiffReport struct {
	overlayDirs           []string
	changeKey, outputText string
	exitCode              int
}

// compareOverlays compares the old and the new policies of each given kustomize
// overlay or environment, and prints the authorization decisions that change.
// Overlays with identical changes are reported together. Overlays without
// changes are omitted, unless no overlay has changes.
func (r *diffCommandRunner) compareOverlays(cmd *cobra.Command, pairs []kustomizeOverlayBeforeAndAfter) error {
	var all []*overlayDiffReport
	for _, pair := range pairs {
		variantRun := *r
		if variantRun.oldAndNewManifests = pair.oldAndNewManifests; len(pairs) > 1 {
			variantRun.overlayName = pair.dirRelativeToInputRoot
		}
		one, err := variantRun.buildReport()
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(all, func(o *overlayDiffReport) bool {
			return o.changeKey == one.changeKey && o.exitCode == one.exitCode
		}); i >= 0 {
			one = all[i]
		} else {
			all = append(all, one)
		}
		one.overlayDirs = append(one.overlayDirs, cmp.Or(pair.dirRelativeToInputRoot, "the base files"))
	}
	if some := slices.DeleteFunc(slices.Clone(all),
		func(o *overlayDiffReport) bool { return o.exitCode == exitOK }); len(some) > 0 {
		all = some
	}
	if len(all) > 1 && r.outputFormat == "json" {
		return errors.New("the results differ between the input's overlays or environments; -o json requires you " +
			"to choose one with --variant")
	}
	for _, one := range all {
		if r.outputFormat != "json" && len(pairs) > 1 {
			fmt.Fprintf(cmd.OutOrStdout(), map[string]string{
				"text": "with %s:\n", "markdown": "# With %s\n\n",
			}[r.outputFormat], strings.Join(one.overlayDirs, ", "))
		}
		fmt.Fprint(cmd.OutOrStdout(), one.outputText)
	}
	worst := exitOK
	for _, one := range all {
		worst = max(worst, one.exitCode)
	}
	if worst != exitOK {
		return exitStatus(worst)
	}
	return nil
}

// buildReport compares the old and the new policies in r.oldAndNewManifests,
// and returns the formatted output and the exit code.
func (r *diffCommandRunner) buildReport() (*overlayDiffReport, error) {
	var err error
	for i, set := range r.oldAndNewManifests {
		if r.oldAndNewPathNormalization[i], err = normalizationOptions(set, r.pathNormalization); err != nil {
			return nil, err
		}
	}
	found, err := r.compareTargets()
	if err != nil {
		return nil, err
	}
	r.unevaluatedInputFiles = r.relevantSkippedFiles(found)
	out := &overlayDiffReport{changeKey: r.unevaluatedInputFiles.joinRelevantFileNames()}
	for _, d := range found {
		for i := range d.Changes {
			out.changeKey += fmt.Sprintln(d.Targets, d.Protocol, d.Changes[i])
		}
	}
	var b strings.Builder
	switch r.outputFormat {
	case "json":
		err = encodeJSON(&b, struct {
			Differences  []*changedDecisionsForServices `json:"differences"`
			NotCompared  []string                       `json:"notCompared"`
			SkippedInput unevaluatedManifestFiles       `json:"skippedInput,omitempty"`
		}{found, r.describeInputMissingFromDiff(found), r.unevaluatedInputFiles})
	case "markdown":
		r.writeMarkdown(&b, found)
	default:
		r.writeText(&b, found)
	}
	switch {
	case r.unevaluatedInputFiles.anyMayAffectResult():
		out.exitCode = exitError
	case hasDecisionChanges(found):
		out.exitCode = exitDenied
	case len(r.uncomparedTargetMessages) > 0 && len(r.changedPolicies) > 0:
		out.exitCode = exitError
	}
	out.outputText = b.String()
	return out, err
}

func hasDecisionChanges(found []*changedDecisionsForServices) bool {
	return slices.ContainsFunc(found, func(d *changedDecisionsForServices) bool { return len(d.Changes) > 0 })
}

// relevantSkippedFiles returns the manifest files that could not be loaded and
// that may make the diff incomplete. A file is included if it differs between
// the old and the new manifests. An unchanged file is included if it applies to
// the same destination as an edited policy, because it could hide the edit's
// effect.
func (r *diffCommandRunner) relevantSkippedFiles(found []*changedDecisionsForServices) unevaluatedManifestFiles {
	var edited []istio.Object
	for _, d := range found {
		for _, name := range d.Targets {
			if parts := strings.SplitN(name, "/", 3); len(d.PolicyEdits) > 0 && len(parts) == 3 {
				edited = append(edited, istio.Object{Kind: parts[0], Namespace: parts[1], Name: parts[2]})
			}
		}
	}
	var out unevaluatedManifestFiles
	listed := map[string]bool{}
	for _, i := range []int{1, 0} {
		set, other := r.oldAndNewManifests[i], map[[sha256.Size]byte]int{}
		for _, k := range r.oldAndNewManifests[1-i].SkippedInputs {
			other[k.Digest]++
		}
		for _, k := range listSkippedManifestFiles(set, parseTargetFlag(r.TargetName, r.namespace)...) {
			other[k.Digest]--
			switch {
			case other[k.Digest] < 0:
				k.DiffersBetweenOldAndNew, k.MayAffectResult = true,
					k.MayAffectResult || k.ImpactOnAuthorization == manifest.ImpactEnforcingProxies
			case i == 1 &&
				slices.ContainsFunc(edited, func(o istio.Object) bool {
					return set.SkippedManifestMayAffectTarget(&k.SkippedManifest, o)
				}):
				k.MayAffectResult = !hasDecisionChanges(found)
			default:
				continue
			}
			name, err := filepath.Rel(r.oldAndNewInputNames[i], k.File)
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

// targetNames returns the names of the Services and workloads for which the
// diff compares authorization decisions. If the --for flag is set, the result
// is only that name. Otherwise it lists every destination in the old or the new
// manifests.
func (r *diffCommandRunner) targetNames() ([]string, error) {
	if r.TargetName != "" {
		var errs []error
		for i := range r.oldAndNewManifests { // the target may exist in only one input
			if _, err := proxypath.FindPossiblePaths(r.oldAndNewManifests[i],
				r.proxyPathOptions(r.TargetName, r.TCP)); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", r.oldAndNewInputNames[i], err))
			}
		}
		if len(errs) == len(r.oldAndNewManifests) {
			return nil, errs[0]
		}
		return []string{r.TargetName}, nil
	}
	var out []string
	for _, o := range slices.Concat(parallelMap(r.oldAndNewManifests[:], proxypath.DestinationsAffectedByPolicies)...) {
		out = append(out, manifest.ObjectName(o))
	}
	if len(out) == 0 && !listSkippedManifestFiles(r.oldAndNewManifests[0]).anyMayAffectResult() &&
		!listSkippedManifestFiles(r.oldAndNewManifests[1]).anyMayAffectResult() {
		for _, set := range r.oldAndNewManifests {
			if len(set.Policies) == 0 &&
				(len(set.FilterChains) > 0 ||
					len(r.oldAndNewManifests[0].Policies)+len(r.oldAndNewManifests[1].Policies) == 0) {
				return nil, noPoliciesError(set, "diff")
			}
		}
		return nil, errors.New("no policy in either input applies to any of its Services or workloads; specify a " +
			"target such as --for Service/default/helloworld")
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// proxyPathOptions returns the options for finding the proxies on the path to
// the named target.
func (r *diffCommandRunner) proxyPathOptions(name string, tcp bool) proxypath.ClientAndDestinationOptions {
	o := proxypath.ClientAndDestinationOptions{TargetOptions: r.TargetOptions, DefaultPodMode: r.podDataplaneMode}
	o.TargetName, o.Namespace, o.TCP = name, r.namespace, tcp
	return o
}

// compareTargets returns the decision changes for all targets. Targets that
// have the same policies are compared once and share a result.
func (r *diffCommandRunner) compareTargets() ([]*changedDecisionsForServices, error) {
	targets, err := r.targetNames()
	if err != nil {
		return nil, err
	}
	if err := r.findChangedPolicies(); err != nil {
		return nil, err
	}
	r.extraClientIdentities = slices.Concat(proxypath.RepresentativeClientIdentities(r.oldAndNewManifests[0]),
		proxypath.RepresentativeClientIdentities(r.oldAndNewManifests[1]))
	slices.Sort(r.extraClientIdentities)
	r.extraClientIdentities = slices.Compact(r.extraClientIdentities)
	var out []*changedDecisionsForServices
	known := map[string]*changedDecisionsForServices{}
	for _, keyed := range parallelMap(targets, r.buildComparisonKeyPerProtocol) {
		for _, k := range keyed {
			name, tcp, key, same, err := k.targetName, k.isTCP, k.fingerprint, k.unchanged, k.err
			sides, o := r.oldAndNewTargetConfigs(name, tcp)
			if err != nil && r.TargetName == "" && !errors.As(err, new(manifest.Errors)) {
				r.uncomparedTargetMessages = append(r.uncomparedTargetMessages,
					fmt.Sprintf("%s was not compared: %v", name, err))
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
			d := &changedDecisionsForServices{Targets: []string{name}, Protocol: "HTTP", Report: report, CheckCommandLines: []string{}}
			if tcp {
				d.Protocol = "TCP"
			}
			for _, c := range report.Changes {
				d.CheckCommandLines = append(d.CheckCommandLines, r.checkCommandLine(name, &c.ExampleRequest))
			}
			known[key] = d
			out = append(out, d)
		}
	}
	return out, nil
}

// A policyComparisonKey summarizes the old and the new policies of one Service
// or workload for one protocol. Targets with the same fingerprint have the same
// decision changes, so they are compared only once. See
// [policydiff.DestinationPolicyFingerprint].
type policyComparisonKey struct {
	targetName, fingerprint string
	isTCP, unchanged        bool
	err                     error
}

func (r *diffCommandRunner) buildComparisonKeyPerProtocol(target string) (out []policyComparisonKey) {
	for _, tcp := range r.tcpOptionValuesForTarget(target) {
		sides, _ := r.oldAndNewTargetConfigs(target, tcp)
		key, same, err := policydiff.DestinationPolicyFingerprint(sides[0], sides[1], func(policy string) bool {
			return r.changedPolicies[policy]
		})
		out = append(out, policyComparisonKey{target, key, tcp, same, err})
	}
	return out
}

// parallelMap calls f for each element of the input slice, using all CPUs, and
// returns the results in the same order.
func parallelMap[In, Out any](all []In, f func(In) Out) []Out {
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

// servicePorts returns the ports that the named Service has in either input:
// its non-HTTP ports if tcp is true, and its HTTP ports otherwise. It returns
// nil if there are none or if neither input has the Service.
func (r *diffCommandRunner) servicePorts(name string, tcp bool) []uint16 {
	o, err := manifest.ParseObjectInNamespace(name, r.namespace)
	if err != nil {
		return nil
	}
	var out []uint16
	for _, set := range r.oldAndNewManifests {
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

// tcpOptionValuesForTarget returns the values of the TCP option with which the
// diff must evaluate the named destination. The result is {false} for HTTP only
// and {true} for TCP only. It is {false, true} for a Service that has both HTTP
// and TCP ports.
func (r *diffCommandRunner) tcpOptionValuesForTarget(name string) []bool {
	switch http, tcp := r.servicePorts(name, false), r.servicePorts(name, true); {
	case r.TCP:
		return []bool{true}
	case http != nil && tcp != nil:
		return []bool{false, true}
	case tcp != nil:
		return []bool{true}
	}
	return []bool{false}
}

// oldAndNewTargetConfigs returns the old and the new configuration of the named
// Service or workload, and the options for comparing them with
// [policydiff.Compare].
func (r *diffCommandRunner) oldAndNewTargetConfigs(
	name string, tcp bool,
) (sides [2]policydiff.PolicyRevision, o policydiff.Options) {
	o.MaxRequests, o.ExtraClientIdentities = r.maxRequestsPerTarget, r.extraClientIdentities
	if o.Ports = r.servicePorts(name, tcp); len(o.Ports) == 1 {
		o.DefaultRequest.Port = o.Ports[0]
	}
	for i, set := range r.oldAndNewManifests {
		sides[i] = policydiff.PolicyRevision{
			Manifests: set, PathOptions: r.oldAndNewPathNormalization[i], Options: r.proxyPathOptions(name, tcp),
		}
		sides[i].Options.SkipTargetNameCheck = true
	}
	return sides, o
}

// findChangedPolicies sets r.changedPolicies to the policies that differ
// between the two inputs. It returns an error if any policy is invalid.
func (r *diffCommandRunner) findChangedPolicies() error {
	r.changedPolicies = map[string]bool{}
	for i, set := range r.oldAndNewManifests {
		var errs []error
		for j := range set.Policies {
			p := &set.Policies[j].Policy
			other := r.oldAndNewManifests[1-i].Policy(p.Namespace, p.Name)
			changed := other == nil || !proto.Equal(p.Spec, other.Spec) ||
				p.Annotations[istio.DryRun] != other.Annotations[istio.DryRun]
			if changed {
				r.changedPolicies[p.Namespace+"/"+p.Name] = true
			}
			// An unchanged policy was already validated in the old input.
			if i == 0 || changed {
				errs = append(errs, p.Validate(r.Version))
			}
		}
		if err := errors.Join(errs...); err != nil {
			return set.AddSourceLocationsToErrors(err)
		}
	}
	return nil
}

// checkCommandLine returns the "waypoint authz check" command that evaluates q
// for target against the new input.
func (r *diffCommandRunner) checkCommandLine(target string, q *query.Query) string {
	s := "waypoint authz check -f " + query.ShellQuote(r.oldAndNewInputNames[1]) + " --for " + query.ShellQuote(target)
	if r.Waypoint != "" {
		s += " --waypoint " + query.ShellQuote(r.Waypoint)
	}
	if r.podDataplaneModeFlag != "" {
		s += " --pods " + r.podDataplaneModeFlag
	}
	if r.pathNormalization != "" {
		s += " --path-normalization " + query.ShellQuote(r.pathNormalization)
	}
	if r.namespace != "default" {
		s += " --namespace " + query.ShellQuote(r.namespace)
	}
	if len(r.TrustDomains) > 0 {
		s += " --trust-domain " + query.ShellQuote(strings.Join(r.TrustDomains, ","))
	}
	if r.istioVersion != "" {
		s += " --istio " + query.ShellQuote(r.istioVersion)
	}
	if r.overlayName != "" {
		s += " --variant " + query.ShellQuote(r.overlayName)
	}
	return s + " " + q.ShellArgs()
}
