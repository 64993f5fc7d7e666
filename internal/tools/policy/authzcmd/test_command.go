package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policytest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
)

// A policyTestCommandRunner holds the flags and state of one run of "waypoint
// authz test".
type policyTestCommandRunner struct {
	inputFlags
	targetFlags
	pathNormalization, dataplane string
	junitFile, outputFormat      string
	minCoverage                  float64
	manifests                    *manifest.Set
}

func testCommand() *cobra.Command {
	var r policyTestCommandRunner
	c := &cobra.Command{
		Use:   "test -f <files> <cases.yaml>…",
		Short: "Run test cases against policies and report rule coverage",
		Long: `Run test cases against policies, and report the rules that no case covers.

Each case specifies clients, requests and the expected decision:

  defaults: {for: Service/shop/cart, host: cart, port: 80}
  clients:
    web: shop/web                   # or cluster.local/ns/shop/sa/web
  cases:
  - name: shoppers read their cart
    from: [web]                     # every client is tested with every request
    to: [GET /cart, HEAD /cart]
    expect: allow                   # allow, deny or ask (a CUSTOM policy matches)
    by: shop/readers                # optional: namespace/name, namespace/name[rule] or none
  - name: a table
    to:       [GET /cart, POST /cart]
    expect:
      web:    [allow,     deny]
      nobody: deny                  # the client without an identity

You can set these request fields in "defaults", in a case, or in an entry of
"from" or "to": source, sourceIp, remoteIp, jwt (claims), method, path, host,
scheme, headers, port, destinationIp, sni, tcp and metadata. Set the target with
"for" in "defaults" or in a case.

A case fails if its decision depends on a patch release of Istio that is not known.
Name yours with the top-level key "istio", or with --istio, which overrides it.

Exit codes: 0 if all cases pass, 1 if a case fails or coverage is below
--min-coverage, 2 if the input or a test file is invalid.`,
		Example: `  waypoint authz test -f policies/ cases.yaml
  waypoint authz test -f policies/ --junit report.xml --min-coverage 90 tests/*.yaml`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("no test files specified; usage: waypoint authz test -f policies/ cases.yaml")
			}
			return nil
		},
		RunE: r.run,
	}
	r.inputFlags.register(c)
	r.targetFlags.register(c)
	c.Flags().StringVar(&r.pathNormalization, "path-normalization", "", pathNormalizationHelp)
	c.Flags().StringVar(&r.dataplane, "pods", "", dataplaneHelp)
	c.Flags().StringVarP(&r.outputFormat, "output", "o", "text", "output format: text, json or junit")
	complete.FlagValues(c, "output", "text", "json", "junit")
	c.Flags().StringVar(&r.junitFile, "junit", "", "write the results to this file as JUnit XML")
	c.Flags().Float64Var(&r.minCoverage, "min-coverage", 0,
		"fail if coverage is below this percentage; each pairing of a 'from' and a 'to' entry in a rule counts once")
	return c
}

const dataplaneHelp = "data plane mode of pods that the input does not describe: ambient or sidecar"

const pathNormalizationHelp = "path normalization: NONE, BASE, MERGE_SLASHES or DECODE_AND_MERGE_SLASHES (default: from MeshConfig, or BASE)"

func (r *policyTestCommandRunner) run(cmd *cobra.Command, files []string) error {
	if err := r.parseIstioVersion(); err != nil {
		return err
	}
	cases, err := readCases(files, cmd.InOrStdin())
	if err != nil {
		return err
	}
	for _, note := range r.chooseReleases(cases) {
		fmt.Fprintln(cmd.ErrOrStderr(), "note:", note)
	}
	for _, warning := range policytest.WildcardWarnings(cases) {
		fmt.Fprintln(cmd.ErrOrStderr(), "warning:", warning)
	}
	if r.manifests, err = r.loadChecked(cmd); err != nil {
		return err
	}
	if len(r.manifests.Policies) == 0 {
		return noPoliciesError(r.manifests, "test")
	}
	paths, err := normalizationOptions(r.manifests, r.pathNormalization)
	if err != nil {
		return err
	}
	r.Namespace = r.namespace
	pods, err := parsePodMode(r.dataplane)
	if err != nil {
		return err
	}
	against := policytest.MeshUnderTest{
		Manifests:      r.manifests,
		TargetOptions:  r.TargetOptions,
		PathOptions:    paths,
		DefaultPodMode: pods,
	}
	result, err := against.Run(cases)
	if err != nil {
		return err
	}
	skipped := listSkippedManifestFiles(r.manifests, r.findDestinationsOfTestCases(cases)...)
	result.SkippedInput = skipped.relevant()
	if covered := result.Coverage.Percent(); covered < r.minCoverage {
		result.CoverageFailure = fmt.Sprintf("coverage of %.0f%% is below --min-coverage %g", covered, r.minCoverage)
	}
	switch out := cmd.OutOrStdout(); r.outputFormat {
	case "json":
		err = result.WriteJSON(out)
	case "junit":
		err = result.WriteJUnit(out)
	default:
		skipped.writeNotice(out, "")
		err = result.WriteText(out, func(policy int, field string) string {
			return r.manifests.Policies[policy].FieldLocation(field).String()
		})
	}
	if err != nil {
		return err
	}
	if r.junitFile != "" {
		if err := writeJUnit(r.junitFile, result); err != nil {
			return err
		}
	}
	switch {
	case skipped.anyRelevant():
		return exitStatus(exitError)
	case result.CoverageFailure != "":
		fmt.Fprintln(cmd.ErrOrStderr(), result.CoverageFailure)
		return exitStatus(exitDenied)
	case result.FailedCount() > 0:
		return exitStatus(exitDenied)
	}
	return nil
}

// chooseReleases lets --istio override the release of each case. It returns notes about the
// files whose cases run in another release than they name.
func (r *policyTestCommandRunner) chooseReleases(cases []policytest.Case) (notes []string) {
	if r.istioVersion == "" {
		return policytest.ReleaseNotes(cases)
	}
	for i := range cases {
		c := &cases[i]
		isFirstInFile := i == 0 || c.File != cases[i-1].File
		if isFirstInFile && c.Release != "" && c.Release != r.istioVersion {
			notes = append(notes, fmt.Sprintf("%s names Istio %s, but --istio overrides it", c.File, c.Release))
		}
		c.Release = ""
	}
	return notes
}

// findDestinationsOfTestCases returns the Services and workloads to which the
// policy test cases send requests. It returns nil if any of them cannot be
// determined.
func (r *policyTestCommandRunner) findDestinationsOfTestCases(cases []policytest.Case) []istio.Object {
	var targets []istio.Object
	seen := map[string]bool{}
	for i := range cases {
		choice := r.TargetOptions
		choice.TargetName = cmp.Or(cases[i].TargetName, r.TargetName)
		if seen[choice.TargetName] {
			continue
		}
		seen[choice.TargetName] = true
		plan, err := proxypath.FindPossiblePaths(r.manifests,
			proxypath.Options{TargetOptions: choice, AssumeEnforced: true})
		if err != nil {
			return nil
		}
		targets = append(targets, plan.Destination)
	}
	return targets
}

// readCases parses the test cases in files, where "-" means stdin. It returns
// the errors from all files together.
func readCases(files []string, stdin io.Reader) ([]policytest.Case, error) {
	var all []policytest.Case
	var errs []error
	for _, file := range files {
		var data []byte
		var err error
		name := file
		if file == "-" {
			name = "standard input"
			data, err = io.ReadAll(stdin)
		} else {
			data, err = os.ReadFile(file)
		}
		if err != nil {
			if at := (*fs.PathError)(nil); errors.As(err, &at) {
				err = at.Err // the file name is added as a prefix below
			}
			if errors.Is(err, syscall.EISDIR) {
				err = errors.New("is a directory; pass the policies with -f, and files of test cases as arguments")
			}
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
			continue
		}
		cases, err := policytest.Parse(name, data)
		all = append(all, cases...)
		errs = append(errs, err)
	}
	return all, errors.Join(errs...)
}

func writeJUnit(file string, result *policytest.Result) error {
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	return errors.Join(result.WriteJUnit(f), f.Close())
}
