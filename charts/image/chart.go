package main

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io/fs"
	"regexp"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/charts"
)

// These are the media types that Helm uses for a chart in an OCI registry.
const (
	chartConfigMediaType = "application/vnd.cncf.helm.config.v1+json"
	chartLayerMediaType  = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"
)

// versionLinePattern matches the lines of Chart.yaml that a release sets. The
// chart and the image are released with the same version.
var versionLinePattern = regexp.MustCompile(`(?m)^(version|appVersion): .*$`)

// packChart packs the chart for the given version as "helm package" does. It
// returns the archive and the contents of its Chart.yaml.
func packChart(version string, modified time.Time) (packed, metadata []byte, err error) {
	var files []tarEntry
	err = fs.WalkDir(charts.WaypointChartFS(), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(charts.WaypointChartFS(), name)
		if name == "Chart.yaml" {
			data = versionLinePattern.ReplaceAll(data, []byte("$1: "+version))
			metadata = data
		}
		files = append(files, tarEntry{path: "waypoint/" + name, mode: 0o644, data: data})
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	var out bytes.Buffer
	zip, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return nil, nil, err
	}
	if err := writeTar(zip, files, modified); err != nil {
		return nil, nil, err
	}
	if err := zip.Close(); err != nil {
		return nil, nil, err
	}
	return out.Bytes(), metadata, nil
}

// buildChart returns the packed chart, and the tarball of an OCI image layout
// with the artifact that "helm push" would create from it.
func buildChart(tag string, created time.Time) (packed, artifact []byte, err error) {
	repository, version, err := splitImageReference(tag)
	if err != nil {
		return nil, nil, err
	}
	packed, metadata, err := packChart(version, created)
	if err != nil {
		return nil, nil, err
	}
	config, err := yaml.YAMLToJSON(metadata)
	if err != nil {
		return nil, nil, fmt.Errorf("invalid Chart.yaml: %w", err)
	}
	image, err := partial.CompressedToImage(helmChartOCIArtifact{
		configBlob: config,
		chartLayer: static.NewLayer(packed, chartLayerMediaType),
	})
	if err != nil {
		return nil, nil, err
	}
	top := mutate.IndexAddendum{
		Add:        image,
		Descriptor: v1.Descriptor{Annotations: imageNameAnnotations(repository, version)},
	}
	artifact, err = ociLayoutTarball(top, nil, created)
	return packed, artifact, err
}

// A helmChartOCIArtifact packages a Helm chart for an OCI registry. It
// implements go-containerregistry's [partial.CompressedImageCore] directly.
// That library's mutate package cannot be used, because it builds only
// container images, and a chart has a different kind of config blob.
type helmChartOCIArtifact struct {
	configBlob []byte
	chartLayer v1.Layer
}

func (a helmChartOCIArtifact) MediaType() (types.MediaType, error) {
	return types.OCIManifestSchema1, nil
}
func (a helmChartOCIArtifact) RawConfigFile() ([]byte, error) { return a.configBlob, nil }

func (a helmChartOCIArtifact) LayerByDigest(v1.Hash) (partial.CompressedLayer, error) {
	return a.chartLayer, nil
}

func (a helmChartOCIArtifact) RawManifest() ([]byte, error) {
	config, err := partial.Descriptor(static.NewLayer(a.configBlob, chartConfigMediaType))
	if err != nil {
		return nil, err
	}
	content, err := partial.Descriptor(a.chartLayer)
	if err != nil {
		return nil, err
	}
	return json.Marshal(v1.Manifest{
		SchemaVersion: 2,
		MediaType:     types.OCIManifestSchema1,
		Config:        *config,
		Layers:        []v1.Descriptor{*content},
	})
}
