package authzcmd

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/kustomize"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// inputFlags holds the flags that select the manifests to read.
type inputFlags struct {
	files           []string
	namespace       string
	excludePatterns []string
	includePatterns []string
	trustDomains    []string
	// matchedPatterns lists the patterns of --exclude and --include that matched
	// at least one file or directory.
	matchedPatterns []string
	// undeployed is passed as [manifest.Options.Undeployed].
	undeployed []string
	// omitInvalid is passed as [manifest.Options.OmitInvalid].
	omitInvalid bool
	// builds caches the output of kustomizations, because diff may read an input
	// again.
	builds map[string]func() ([]byte, error)
	// postponed receives the input instead of its warnings being printed, if it is
	// not nil.
	postponed func(*manifest.Set)
	verbose   bool
	// quiet suppresses the warnings about skipped files, for commands that
	// report those files themselves.
	quiet       bool
	overlayName string
	// manifestCache is shared between the inputs of a command that reads more
	// than one. It may be nil.
	manifestCache *manifest.ParseCache
	cluster       clusterInput
}

func (in *inputFlags) register(c *cobra.Command) {
	f := c.Flags()
	f.StringArrayVarP(&in.files, "filename", "f", nil,
		`manifest file or directory, or "-" for standard input (repeatable)`)
	f.StringArrayVar(&in.excludePatterns, "exclude", nil,
		"path, name or glob pattern of files and directories to skip, such as testdata or '*-staging.yaml' (repeatable)")
	f.StringArrayVar(&in.includePatterns, "include", nil,
		"path, name or glob pattern of files and directories to evaluate although they are hidden or no kustomization includes them (repeatable)")
	f.StringVar(&in.overlayName, "variant", "",
		"overlay or file to use when the input defines the same resources more than once, such as overlays/prod")
	f.StringVarP(&in.namespace, "namespace", "n", "default", "namespace for resources that do not specify one")
	f.StringSliceVar(&in.trustDomains, "trust-domain", nil,
		"trust domain of the mesh, followed by its aliases (default: from MeshConfig, or cluster.local)")
	f.BoolVarP(&in.verbose, "verbose", "v", false, "also list the files and resources that were ignored")
}

// addFileArgs treats positional arguments as additional input files. This makes
// both "lint policies/" and the shell expansion of "-f policies/*.yaml" work as
// expected.
func (in *inputFlags) addFileArgs(args []string) { in.files = append(in.files, args...) }

// noPoliciesError returns the error for a subcommand that needs policies when
// set has none. The error explains the likely cause.
func noPoliciesError(set *manifest.Set, subcommand string) error {
	if len(set.FilterChains) > 0 {
		return fmt.Errorf("%s requires AuthorizationPolicy resources, but the input contains Envoy filter chains; convert them with \"waypoint authz convert\"",
			subcommand)
	}
	if skipped := listSkippedManifestFiles(set); skipped.anyRelevant() {
		first := skipped.relevant()[0]
		return fmt.Errorf("no AuthorizationPolicy could be read; skipped %s\n%s", skipped.relevantNames(),
			lint.EscapeControlChars(first.File+" "+first.Reason))
	}
	if set.IsAnyUnreadable("AuthorizationPolicy") {
		return errors.New("no AuthorizationPolicy could be read; use an account that may list them, or name a namespace that you may read with -n")
	}
	return errors.New("no AuthorizationPolicy found in the input (use -v to list what was ignored)")
}

// loadManifests reads the manifest files as a single set of Kubernetes
// resources. With -v, it lists the files and resources that were ignored. It
// returns an error if the files contain several kustomize overlays or
// environments and --variant does not choose one.
func (in *inputFlags) loadManifests(cmd *cobra.Command) (*manifest.Set, error) {
	all, err := in.loadOverlays(cmd)
	if err != nil {
		return nil, err
	}
	if len(all) > 1 {
		return nil, chooseVariantError(all)
	}
	return all[0].Set, nil
}

// chooseVariantError asks the user to choose among the variants of the input.
func chooseVariantError(all []manifest.OverlayManifests) error {
	var names []string
	for _, v := range all {
		names = append(names, v.OverlayPath)
	}
	return fmt.Errorf("several overlays or environments in the input define the same resources; choose one with --variant:\n  %s",
		strings.Join(names, "\n  "))
}

// inVariant names the variant all[i] in err, if there are several.
func inVariant(all []manifest.OverlayManifests, i int, err error) error {
	if len(all) == 1 {
		return err
	}
	return fmt.Errorf("with %s: %w\n%w", all[i].OverlayPath, err, chooseVariantError(all))
}

// preferVariants returns the variants for which has is true, or all if there is
// none.
func preferVariants(all []manifest.OverlayManifests, has func(*manifest.Set) bool) []manifest.OverlayManifests {
	some := slices.DeleteFunc(slices.Clone(all), func(v manifest.OverlayManifests) bool { return !has(v.Set) })
	if len(some) == 0 {
		return all
	}
	return some
}

// loadOverlays reads the manifest files and returns one set of Kubernetes
// resources for each kustomize overlay or environment that they contain.
func (in *inputFlags) loadOverlays(cmd *cobra.Command) ([]manifest.OverlayManifests, error) {
	all, err := in.loadQuietly(cmd)
	if err != nil {
		return nil, err
	}
	if in.postponed != nil {
		in.postponed(all[0].Set)
	} else {
		in.printInputWarnings(cmd, all[0].Set)
	}
	return all, nil
}

// withWarningsLast returns a function that calls run, and then prints the warnings
// about the input that could matter to its result. The result itself names the
// skipped files that it depends on.
func (in *inputFlags) withWarningsLast(run func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		var set *manifest.Set
		in.postponed = func(s *manifest.Set) { set = s }
		err := run(cmd, args)
		code, isResult := errors.AsType[exitStatus](err)
		switch {
		case set == nil:
		case in.verbose || (err != nil && !isResult):
			in.printInputWarnings(cmd, set)
		default:
			in.cluster.printWarnings(cmd)
			if code == exitError {
				warnBrokenMeshConfigs(cmd, set)
				in.warnDuplicateResources(cmd, set)
			} else {
				noteUnevaluatedFiles(cmd, set)
			}
		}
		return err
	}
}

// mayDeploy returns all without the settings of unrelated tools.
func mayDeploy(all []manifest.Skipped) []manifest.Skipped {
	return slices.DeleteFunc(slices.Clone(all), func(k manifest.Skipped) bool {
		return strings.HasPrefix(k.Reason, "is not a manifest") && !k.ConcernsMesh()
	})
}

// warnBrokenMeshConfigs names each MeshConfig that does not parse, because it can
// change every decision.
func warnBrokenMeshConfigs(cmd *cobra.Command, set *manifest.Set) {
	for _, file := range set.BrokenMeshConfigs {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %q looks like a MeshConfig but is not valid YAML or JSON, so its settings were not used\n", file)
	}
}

// noteUnevaluatedFiles counts the files that may deploy more than was evaluated.
func noteUnevaluatedFiles(cmd *cobra.Command, set *manifest.Set) {
	warnBrokenMeshConfigs(cmd, set)
	files := map[string]bool{}
	for _, k := range slices.Concat(set.SkippedInputs, mayDeploy(set.OpaqueInputs)) {
		files[k.File] = true
	}
	if len(files) > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "note: files that were not evaluated in full: %d (use -v to list them)\n", len(files))
	} else if set.NonManifests > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(),
			"note: files or documents skipped because they are templates, patches or not valid Kubernetes resources: %d (use -v to list them)\n",
			set.NonManifests)
	}
}

// loadQuietly is like loadOverlays, but prints no warnings.
func (in *inputFlags) loadQuietly(cmd *cobra.Command) ([]manifest.OverlayManifests, error) {
	if len(in.files) == 0 && !in.cluster.enabled {
		return nil, errors.New("no input: specify files or directories with -f")
	}
	if err := checkTrustDomainFlag(in.trustDomains); err != nil {
		return nil, err
	}
	if in.builds == nil {
		in.builds = map[string]func() ([]byte, error){}
	}
	all, err := in.loadWithCluster(cmd, manifest.Options{
		Stdin:          cmd.InOrStdin(),
		Namespace:      in.namespace,
		Exclude:        in.excludePatterns,
		Include:        in.includePatterns,
		Undeployed:     in.undeployed,
		OmitInvalid:    in.omitInvalid,
		TrustDomains:   in.trustDomains,
		Cache:          in.manifestCache,
		SkipUnreadable: true,
		BuildKustomization: func(dir string) ([]byte, error) {
			if in.builds[dir] == nil {
				in.builds[dir] = sync.OnceValues(func() ([]byte, error) { return kustomize.Build(dir) })
			}
			return in.builds[dir]()
		},
	}, func(o manifest.Options) ([]manifest.OverlayManifests, error) {
		return manifest.LoadPerOverlay(in.files, o, in.overlayName)
	})
	if err != nil {
		return nil, in.annotateLoadError(err)
	}
	for i, v := range all {
		all[i].Set = v.WithNamedRelease(in.cluster.releaseName(cmd))
		if principal := v.ForeignPrincipal(); principal != "" {
			return nil, unstatedTrustDomainError("a policy names", principal)
		}
	}
	in.matchedPatterns = append(in.matchedPatterns, all[0].MatchedPatterns...)
	return all, nil
}

// printInputWarnings writes notes and warnings to standard error about the
// parts of the input that were skipped or duplicated.
func (in *inputFlags) printInputWarnings(cmd *cobra.Command, set *manifest.Set) {
	in.cluster.printWarnings(cmd)
	if !in.verbose {
		noteUnevaluatedFiles(cmd, set)
	}
	if !in.quiet {
		in.warnSkippedFiles(cmd, set.SkippedInputs)
	}
	in.warnDuplicateResources(cmd, set)
	if in.verbose {
		for _, k := range mayDeploy(set.OpaqueInputs) {
			fmt.Fprintln(cmd.ErrOrStderr(), "not evaluated:",
				lint.EscapeControlChars(k.Location().String()+" "+k.Reason))
		}
		for _, i := range set.IgnoredInputs {
			fmt.Fprintln(cmd.ErrOrStderr(), "ignored:", i)
		}
	}
}

// loadChecked reads the manifests that the flags select, and returns an error
// if an --exclude pattern matched no file. It is for commands that read only
// one set of manifests.
func (in *inputFlags) loadChecked(cmd *cobra.Command) (*manifest.Set, error) {
	set, err := in.loadManifests(cmd)
	if err != nil {
		return nil, err
	}
	return set, in.checkExcludes()
}

// checkExcludes returns an error if a pattern of --exclude or --include matched
// no file or directory, which usually indicates a typo.
func (in *inputFlags) checkExcludes() error {
	for _, pattern := range in.excludePatterns {
		if !slices.Contains(in.matchedPatterns, pattern) {
			return fmt.Errorf("--exclude %s matches no file or directory in the input", pattern)
		}
	}
	for _, pattern := range in.includePatterns {
		if !slices.Contains(in.matchedPatterns, pattern) {
			return fmt.Errorf("--include %s matches no file or directory in the input", pattern)
		}
	}
	return nil
}

// annotateLoadError adds context to an error from loading manifests. It adds
// the error count if there are several errors. If a directory was read, it may
// also add a hint about --exclude.
func (in *inputFlags) annotateLoadError(err error) error {
	var all manifest.Errors
	if errors.As(err, &all) && len(all) > 1 {
		err = fmt.Errorf("the input has %d errors:\n%w", len(all), err)
	}
	isDir := func(path string) bool {
		info, err := os.Stat(path)
		return err == nil && info.IsDir()
	}
	if slices.ContainsFunc(all, (*manifest.Error).IsHelmTemplateOrDuplicate) && slices.ContainsFunc(in.files, isDir) {
		err = fmt.Errorf("%w\nTo skip files in a directory, use --exclude with a path, name or pattern, such as --exclude testdata", err)
	}
	return err
}

// warnDuplicateResources prints a warning for each resource that has
// conflicting definitions in set.
func (in *inputFlags) warnDuplicateResources(cmd *cobra.Command, set *manifest.Set) {
	for i, c := range set.DefinitionConflicts {
		if i == maxListedItems && !in.verbose {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s conflicting definitions (use -v to list them)\n",
				plural.Count(len(set.DefinitionConflicts)-maxListedItems, "more resource has", "more resources have"))
			return
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s; %s\n", c, c.ResolutionMessage)
	}
}

// targetFlags holds the flags that select the target, its waypoint and the
// protocol, along with the mesh settings to assume.
type targetFlags struct {
	manifest.TargetOptions
	releaseFlag
}

func (tf *targetFlags) register(cmd *cobra.Command) {
	tf.releaseFlag.register(cmd)
	f := cmd.Flags()
	f.StringVar(&tf.TargetName, "for", "", "target, as KIND/NAMESPACE/NAME, such as Service/shop/cart (default: the input's only target)")
	f.StringVar(&tf.Waypoint, "waypoint", "", "waypoint that serves the target, as NAMESPACE/NAME or none (default: determined from the input)")
	f.StringSliceVar(&tf.Disregard, "disregard", nil,
		"assume that an object whose effect is not evaluated has none, as KIND/NAMESPACE/NAME, such as EnvoyFilter/shop/login")
	f.BoolVar(&tf.TCP, "tcp", false, "treat the traffic as plain TCP instead of HTTP")
}

// parseIstioVersion parses --istio into tf.Version.
func (tf *targetFlags) parseIstioVersion() (err error) {
	tf.Version, err = tf.releaseFlag.parse()
	return err
}

// resolveTarget returns the Service or workload in set that the flags select.
// It prints a note for each assumption that it makes.
func (tf *targetFlags) resolveTarget(cmd *cobra.Command, set *manifest.Set) (manifest.Target, error) {
	t, err := set.ResolveTarget(tf.TargetOptions)
	for _, note := range t.AssumptionNotes {
		fmt.Fprintln(cmd.ErrOrStderr(), "note:", note)
	}
	return t, err
}
