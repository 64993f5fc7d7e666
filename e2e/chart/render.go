package chart

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/loader/archive"
	chartv2 "helm.sh/helm/v4/pkg/chart/v2"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/yaml"
)

// Rendered holds the manifests that "helm install" would apply and the notes
// that it would print.
type Rendered struct {
	// Manifests has one object per element, ordered by template name and then
	// by waypoint.
	Manifests []string
	Notes     string
}

// Render renders the chart in dir for the named release in namespace. values is
// a YAML document, and "" selects the defaults. Errors from the chart's schema
// and from the checks in its templates are returned as Helm reports them.
func Render(ctx context.Context, dir fs.FS, release, namespace, values string) (Rendered, error) {
	loaded, err := loadChart(dir)
	if err != nil {
		return Rendered{}, err
	}
	given := map[string]any{}
	if err := yaml.UnmarshalStrict([]byte(values), &given); err != nil {
		return Rendered{}, fmt.Errorf("values: %w", err)
	}
	top, err := util.ToRenderValues(loaded, given,
		common.ReleaseOptions{Name: release, Namespace: namespace, Revision: 1, IsInstall: true}, nil)
	if err != nil {
		return Rendered{}, err
	}
	files, err := engine.Engine{Strict: true}.RenderWithContext(ctx, loaded, top)
	if err != nil {
		return Rendered{}, err
	}
	var out Rendered
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if path.Base(name) == "NOTES.txt" {
			out.Notes = files[name]
			continue
		}
		documents := utilyaml.NewYAMLReader(bufio.NewReader(strings.NewReader(files[name])))
		for {
			document, err := documents.Read()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				return Rendered{}, fmt.Errorf("%s: %w", name, err)
			}
			text := strings.TrimSpace(string(bytes.TrimPrefix(bytes.TrimSpace(document), []byte("---"))))
			if text != "" {
				out.Manifests = append(out.Manifests, text)
			}
		}
	}
	return out, nil
}

func loadChart(dir fs.FS) (*chartv2.Chart, error) {
	var files []*archive.BufferedFile
	err := fs.WalkDir(dir, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(dir, name)
		files = append(files, &archive.BufferedFile{Name: name, Data: data})
		return err
	})
	if err != nil {
		return nil, err
	}
	return loader.LoadFiles(files)
}
