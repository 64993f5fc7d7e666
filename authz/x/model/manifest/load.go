package manifest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// Options configures [Load] and [Read].
type Options struct {
	// Stdin is read for the path "-".
	Stdin io.Reader
	// Namespace is used for objects that do not specify a namespace. As in
	// kubectl, the default is "default".
	Namespace string
	// OnlyKinds, if not empty, lists the kinds to read. Objects of other kinds
	// are ignored, regardless of their content.
	OnlyKinds []string
	// Exclude lists files and directories that Load skips. Each entry is a
	// path, a path relative to an input directory, a base name, or a
	// [path.Match] pattern for one of these.
	Exclude []string
	// Include lists, in the same form, files and directories that Load reads
	// although they are hidden or no kustomization includes them.
	Include []string
	// Undeployed lists the files that are known not to be applied by hand. See
	// [Undeployed].
	Undeployed []string
	// BuildKustomization builds the kustomization in a directory. It is called
	// only if SkipUnreadable is set, and may be called several times for one
	// directory. If it is nil or returns an error, the directory's files are read
	// unmodified. An error should be a [BuildError] if kubectl could build the
	// kustomization.
	BuildKustomization func(folder string) ([]byte, error)
	// SkipUnreadable makes Load skip unreadable input that it finds in
	// directories, even if that input could change a decision. Such input is
	// listed in [Set.SkippedInputs], which the caller must report. If
	// SkipUnreadable is false, it is an error. SkipUnreadable also makes Load
	// read only what kustomize, Flux and Argo CD would deploy.
	SkipUnreadable bool
	// OmitInvalid makes Load leave out the documents and objects that have errors,
	// and list those errors in [Set.OmittedErrors]. It suits the old version in a
	// comparison, in which they were never deployed.
	OmitInvalid bool
	// Cluster holds the objects of a live cluster, each as JSON. The files are
	// applied over them as by "kubectl apply". Its last-applied annotation may hold
	// further records, without a kind, of what other tools have applied.
	Cluster [][]byte
	// Coverage says which objects are known not to exist, and which are unknown.
	Coverage Coverage
	// TrustDomains, if not empty, overrides the trust domains from MeshConfig.
	// It lists the mesh's own domain followed by its aliases.
	TrustDomains []string
	// Cache, if non-nil, keeps parsed input for later calls. It must not be
	// used by concurrent calls.
	Cache *ParseCache

	variant *chosenVariant // nil if the user chose none
}

// MaxInputBytes limits the total size of all input files. The limit exceeds the
// size of any real mesh, and the parsed input still fits in a few gigabytes.
const MaxInputBytes = 256 << 20

const msgInputTooLarge = "the input exceeds 256 MB: specify only the relevant files or directories"

// A SourceFile is the content of one input file.
type SourceFile struct {
	Name string // used in messages
	Data []byte // retained; must not be modified
	// FoundByDirectoryWalk indicates that the file was found in a directory and
	// not named explicitly, so it may be unrelated to policies.
	FoundByDirectoryWalk bool
}

// Load reads the given files and directories, and standard input for the path
// "-". If it returns an error, the error has type [Errors] and lists all
// problems.
func Load(paths []string, o Options) (*Set, error) {
	w := planInput(paths, o)
	return w.read(w.steps)
}

// Read is like [Load] but reads sources that are already in memory.
func Read(sources []SourceFile, o Options) (*Set, error) {
	var steps []*readStep
	for _, s := range sources {
		read := func() (SourceFile, error) { return s, nil }
		steps = append(steps, &readStep{read: read, fromDirectory: s.FoundByDirectoryWalk})
	}
	return newManifestReader(o).readSteps(steps)
}

// errorWithoutPath returns the message of a file system error without its path,
// which callers already print.
func errorWithoutPath(err error) string {
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		return pathErr.Err.Error()
	}
	return err.Error()
}

// A manifestReader holds the state for loading Kubernetes manifests. It decodes
// the objects in each YAML or JSON document, collects errors, and builds the
// resulting [Set].
type manifestReader struct {
	inputDirs
	meshFiles       meshFiles
	chartNamespaces map[string]bool // see recordChart

	options Options
	readers map[string]kubeKindReader
	set     Set
	errors  Errors
	// fromDirScan is true if the current file was found in a directory, so it
	// may be unrelated to policies.
	fromDirScan        bool
	definitions        map[string]firstDefinitionLocation // by kind, namespace and name
	meshConfigLocation SourceLocation
	// kustomizeSources holds the source files of the kustomization whose output
	// is being read, if any.
	kustomizeSources  *kustomizeSources
	currentObjectSpan sourceSpan // of the object being read
	fieldLineFinder   *fieldLineFinder
	invalidObjects    []invalidObject
	envoyConfigs      []parsedDocument // Envoy configs found in subdirectories
	structFieldCache  structFieldCache

	placement            placement // of the current file
	deployed             map[string]*deploymentContent
	meshConfigDeployment string
	unplacedPolicies     []*meshObject         // those without a namespace
	variables            map[variable][]string // possible values of ${...} placeholders
	live                 *liveCluster          // nil without Options.Cluster, and while it is read
}

// defaultNamespace is the namespace that kubectl uses by default.
const defaultNamespace = "default"

func newManifestReader(o Options) *manifestReader {
	o.Namespace = cmp.Or(o.Namespace, defaultNamespace)
	r := &manifestReader{
		options:          o,
		readers:          newKindHandlers(),
		definitions:      map[string]firstDefinitionLocation{},
		fieldLineFinder:  &fieldLineFinder{},
		structFieldCache: structFieldCache{},
	}
	r.set.routing = newRouting()
	r.set.lookupIndex = &manifestLookupTables{}
	r.deployed = map[string]*deploymentContent{}
	r.set.podTemplates = map[istio.Object]PodTemplate{}
	r.chartNamespaces = map[string]bool{}
	r.set.content = map[[sha256.Size]byte]bool{}
	r.variables = map[variable][]string{}
	r.set.unnamespaced = map[string]bool{}
	r.set.resources = resources{
		namespaceLabels:     map[string]labels{},
		conflicts:           map[string]bool{},
		targetPortMappings:  map[portResolutionKey]string{},
		ingressLabels:       map[istio.Object]labels{},
		serviceAddresses:    map[istio.Object]netip.Addr{},
		serviceIPs:          map[istio.Object]serviceIPs{},
		waypointSources:     newWaypointSources(),
		serviceEntryHosts:   map[istio.Object][]string{},
		unproxiedPorts:      map[portResolutionKey]bool{},
		tlsPortNumbers:      map[uint16]bool{},
		mayHavePods:         map[istio.Object]bool{},
		sniffedPorts:        map[portResolutionKey]bool{},
		unlabeledNamespaces: map[string]bool{},
		trafficPeers:        newNameIndex(),
		waypointLabels:      map[istio.Object]string{},
		hasFinalLabels:      map[string]bool{},
		allowedRoutes:       map[istio.Object]mesh.AllowedRoutes{},
		rejectingWaypoints:  map[istio.Object]*istio.Object{},
		podLabelsByGateway:  map[istio.Object]labels{},
		listeners:           map[istio.Object][]Listener{},
		locations:           map[istio.Object]SourceLocation{},
		objectErrors:        map[istio.Object]*Error{},
	}
	if o.Cluster != nil {
		r.parseCluster()
	}
	return r
}

func (r *manifestReader) addFileError(file, problem string) {
	r.errors = append(r.errors, &Error{SourceLocation: SourceLocation{File: file}, Problem: problem})
}

func (r *manifestReader) addUnused(at SourceLocation, subject, reason string) {
	r.set.IgnoredInputs = append(r.set.IgnoredInputs, UnusedInput{at, subject, reason})
}

// addNonManifest records a file or document that was found in a directory but
// cannot be read as a manifest, such as the configuration of another tool. It
// adds an entry to Set.IgnoredInputs and increments Set.NonManifests.
func (r *manifestReader) addNonManifest(at SourceLocation, subject, reason string) {
	r.set.NonManifests++
	r.addUnused(at, subject, reason)
}

func (r *manifestReader) finishManifestSet() (*Set, error) {
	r.readCluster()
	r.readDeferredEnvoyConfigs()
	r.reportCompetingDeployments()
	r.reportRelevantDeferredErrors()
	if len(r.errors) == 0 {
		r.resolveWaypoints()
	}
	if len(r.errors) > 0 {
		return nil, r.errors
	}
	r.finishSkipped()
	r.set.resources.waypointSources.meshVariables = r.set.MeshConfig.GetDefaultConfig().GetProxyMetadata()
	// A pointer into r would keep the parsed files alive, which are as large as the Set.
	set := r.set
	return &set, nil
}

// kindLinePattern captures the kinds of objects in unparsed text.
var kindLinePattern = lazyregexp.New(`(?m)^[ "]*kind\W{1,4}(\w+)`)

// yttTemplatePattern matches a ytt template. ytt directives are comments, so a
// template parses as valid YAML but with the wrong content.
var yttTemplatePattern = lazyregexp.New(`(?m)[:-] +#@ [\w.]+[(.]|^ *#@ ?(load\(|(if|for|def)[ /]|(data|overlay)/)`)

// The reasons for skipping a file.
const (
	skipReasonHelmTemplate = "is a Helm template; pass the output of `helm template` instead"
	skipReasonInvalidYAML  = "is not valid YAML or JSON"
)

// meshConfigPattern matches unparsed text that may configure istiod.
var meshConfigPattern = lazyregexp.New(
	`(?s)(istiod|IstioOperator|sailoperator).*meshConfig|name\W{1,4}istio\b.*\bmesh"?:|\bmesh"?:.*name\W{1,4}istio\b`)

// handleUnparsableFile handles a file that cannot be parsed. It returns true if
// it skipped or rejected the file, and false if the caller must report the
// syntax errors.
func (r *manifestReader) handleUnparsableFile(file string, data []byte) bool {
	template := bytes.Contains(data, []byte("{{"))
	places := func(m [][]byte) bool { return r.readers[string(m[1])].affectsAttachment }
	switch {
	case template && r.maySkipInvalidFile():
		r.skipFile(file, data, r.templateReason(file))
	case r.maySkipInvalidFile() && textDefinesIstioPolicies(data) && placeholderPattern().Match(data):
		r.skipFile(file, data, "has unresolved placeholders; "+r.substituteStep(file, data))
	case textDefinesIstioPolicies(data) || !r.fromDirScan:
		if template {
			r.addFileError(file, skipReasonHelmTemplate)
		}
		return template
	case template:
		r.addNonManifest(SourceLocation{File: file}, "file", skipReasonHelmTemplate)
	case meshConfigPattern().Match(data),
		!r.maySkipInvalidFile() && slices.ContainsFunc(kindLinePattern().FindAllSubmatch(data, -1), places):
		return false
	case r.maySkipInvalidFile() && (bytes.Contains(data, []byte(fluxAPIGroupPrefix)) ||
		(bytes.Contains(data, []byte(argoAPIGroupPrefix)) && deployerKindPattern().Match(data))):
		r.addNonManifest(SourceLocation{File: file}, "file", skipReasonInvalidYAML)
		r.addSkipped(Skipped{
			File:   file,
			Impact: ImpactUnknown,
			Broken: true,
			Reason: "has a Flux or Argo CD object but " + skipReasonInvalidYAML + "; fix it, or " + r.excludeStep(file),
		}, data, r.meshFiles.evidenceInFile(file, data))
	default:
		r.skipFile(file, data, skipReasonInvalidYAML)
	}
	return true
}

// readDocument reads one document, which can be a Kubernetes object, a list of
// objects, an Envoy configuration or a MeshConfig.
func (r *manifestReader) readDocument(at SourceLocation, n *documentNode) {
	kind := n.stringField("kind")
	reject := func(problem string) { r.errors = append(r.errors, &Error{SourceLocation: at, Problem: problem}) }
	switch {
	case isEnvoyConfig(n) && r.maySkipInvalidFile() && !slices.Contains(r.inputDirs, filepath.Dir(at.File)):
		r.envoyConfigs = append(r.envoyConfigs, parsedDocument{location: at, documentNode: n})
	case isEnvoyConfig(n):
		r.readEnvoyConfig(at, n)
	case r.fromDirScan && (isOtherChartValues(at.File, n) || r.isOtherToolConfig(n, kind)):
		r.skipOtherDocument(at, n)
	case r.fromDirScan && isPatchFragment(n, kind),
		kind == "Gateway" && n.memberValue("spec") == nil && isPatchFragment(n, kind):
		r.addNonManifest(at, "document", "is a patch for a "+kind)
		skipped := Skipped{File: at.File, Line: at.Line, Reason: "is a patch that no kustomization uses; " + r.excludeStep(at.File)}
		if text := n.toJSON(); isSecurityKind(kind) {
			skipped.Impact = ImpactPolicy
			skipped.Reason = "is a patch for a policy"
			r.addSkipped(skipped, text, exactly(text))
		} else {
			r.addOpaque(skipped, text, r.meshFiles.evidenceIn(at.File, text))
		}
	case n.kind != kindObject:
		reject(n.kind.String() + " is not a manifest; expected an object with apiVersion and kind")
	case strings.HasSuffix(kind, "List") && n.memberValue("items") != nil:
		r.readList(at, n, kind)
	case n.memberValue("cases") != nil && kind == "":
		r.addUnused(at, "document", "contains test cases")
	case kind == "" && n.memberValue("apiVersion") == nil && isMeshConfig(n):
		d := &objectDecoder{root: n}
		r.readMeshConfig(d, "", n, at, omissions{})
		r.collectErrors(at, "MeshConfig", d)
	case kind != "" && n.memberValue("apiVersion") == nil && r.fromDirScan && !isPolicyKind(kind):
		r.addNonManifest(at, kind, "has no apiVersion, so it cannot be applied")
	case kind != "" && n.memberValue("apiVersion") == nil:
		r.errors = append(r.errors, &Error{SourceLocation: at, Object: kind, Problem: "apiVersion is missing"})
	case kind == "":
		defer r.deferErrorsForObject(len(r.errors), n)
		reject("unrecognized document: expected a Kubernetes resource (with apiVersion and kind), an Envoy config_dump, a list of listeners or a MeshConfig")
	default:
		r.readObject(at, n, "", "")
	}
}

// skipOtherDocument reports the document n, which is not a Kubernetes object. It
// may hold the values of a chart.
func (r *manifestReader) skipOtherDocument(at SourceLocation, n *documentNode) {
	r.addNonManifest(at, "document", "is not a Kubernetes resource")
	text := n.toJSON()
	evidence := r.meshFiles.evidenceInFile(at.File, text)
	evidence = r.meshFiles.narrowToValues(evidence, at.File, n)
	skipped := Skipped{File: at.File, Line: at.Line, Reason: r.otherFileReason(at.File, text)}
	switch {
	case textDefinesIstioPolicies(text) && embeddedPolicyPattern().Match(text):
		skipped.Impact = ImpactPolicy
		skipped.Reason = "has policies inside another tool's settings; " + r.renderStep("", at.File)
	case n.kind == kindString && !hasExtension(at.File, ".json") &&
		(stubPattern().MatchString(n.scalarText) || !isManifest(at.File)): // A kustomization lists it.
		skipped.Impact = ImpactUnknown
		skipped.Reason = checkoutStep(at.File, n.scalarText) + ", or " + r.excludeStep(at.File)
		evidence = exactly(text)
	default:
		r.addOpaque(skipped, text, evidence)
		return
	}
	if r.options.SkipUnreadable || skipped.Impact == ImpactPolicy {
		r.addSkipped(skipped, text, evidence)
	} else {
		r.addFileError(at.File, skipped.Reason)
	}
}

// stubPattern matches the text that Git leaves in place of a large file, or of a
// symbolic link on Windows.
var stubPattern = lazyregexp.New(`^version https://git-lfs\.|^\S+\.ya?ml$`)

// isOtherToolConfig reports whether the YAML document n is not a Kubernetes
// object at all, but a file for another tool, such as Helm's Chart.yaml. It
// returns false for a Kubernetes object that is merely missing a field such as
// kind, so that the error is still reported.
func (r *manifestReader) isOtherToolConfig(n *documentNode, kind string) bool {
	if n.kind != kindObject {
		return true
	}
	_, read := r.readers[kind]
	meta, spec := n.memberValue("metadata") != nil, n.memberValue("spec") != nil
	if n.memberValue("apiVersion") != nil { // Chart.yaml has an apiVersion too
		return kind == "" && !meta && !spec
	}
	return !read && (!meta || !spec) && n.memberValue("cases") == nil && !isVeryLikelyMeshConfig(n)
}

// isPatchFragment reports whether n is a fragment that kustomize merges into an
// object. A fragment either has a $patch directive or lacks a field that the
// API server requires.
func isPatchFragment(n *documentNode, kind string) bool {
	template := slices.Contains([]string{"Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"}, kind)
	gateway := kind == "Gateway" && strings.HasPrefix(n.stringField("apiVersion"), gatewayGroup+"/") &&
		n.memberValue("spec").memberValue("gatewayClassName") == nil
	return n.memberValue("$patch") != nil || gateway || (template && n.memberValue("spec").memberValue("selector") == nil)
}

// readList reads the items of a List. The items of a typed list may omit kind
// and apiVersion.
func (r *manifestReader) readList(at SourceLocation, n *documentNode, kind string) {
	item, version := strings.TrimSuffix(kind, "List"), n.stringField("apiVersion")
	if item == "" {
		version = ""
	}
	items := n.memberValue("items")
	d := &objectDecoder{root: n}
	d.expectKind("items", items, kindList)
	for i, one := range items.listItems {
		r.currentObjectSpan.positionInKubeList = i + 1
		if d.expectKind(listItemPath("items", i), one, kindObject) {
			r.readObject(SourceLocation{at.File, at.DocumentNumber, one.line}, one, item, version)
		}
	}
	r.collectErrors(at, kind, d)
}

// collectErrors adds the errors of d, labeled with the document at and with object.
func (r *manifestReader) collectErrors(at SourceLocation, object string, d *objectDecoder) {
	for _, e := range d.errs {
		e.File = at.File
		e.DocumentNumber = at.DocumentNumber
		e.Object = object
		e.Line = cmp.Or(e.Line, at.Line)
		r.errors = append(r.errors, e)
	}
}
