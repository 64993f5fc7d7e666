package runner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	authnv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// volumeFiles holds the contents of a volume's files by relative path.
type volumeFiles map[string][]byte

// A volumeSource reads the contents of a pod's volumes from the API.
type volumeSource struct {
	client  kubernetes.Interface
	podInfo downwardAPI
	// tokenByAudience caches service account tokens by audience, because a
	// volume is refreshed every few seconds while a token is valid for hours.
	tokenByAudience map[string][]byte
}

// read returns the files of v, or nil for an emptyDir.
func (s *volumeSource) read(ctx context.Context, v corev1.VolumeSource) (volumeFiles, error) {
	switch {
	case v.EmptyDir != nil, v == corev1.VolumeSource{}: // emptyDir is the API's default
		return nil, nil
	case v.ConfigMap != nil:
		return s.configMapFiles(ctx, v.ConfigMap.LocalObjectReference, v.ConfigMap.Items, v.ConfigMap.Optional)
	case v.Secret != nil:
		name := corev1.LocalObjectReference{Name: v.Secret.SecretName}
		return s.secretFiles(ctx, name, v.Secret.Items, v.Secret.Optional)
	case v.DownwardAPI != nil:
		return s.downwardAPIFiles(v.DownwardAPI.Items)
	case v.Projected != nil:
		all := volumeFiles{}
		for _, source := range v.Projected.Sources {
			part, err := s.readProjection(ctx, source)
			if err != nil {
				return nil, err
			}
			for path, data := range part {
				all[path] = data
			}
		}
		return all, nil
	}
	return nil, errors.New("this kind of volume is not supported by the pod runner")
}

func (s *volumeSource) readProjection(ctx context.Context, p corev1.VolumeProjection) (volumeFiles, error) {
	switch {
	case p.ServiceAccountToken != nil:
		token, err := s.serviceAccountToken(ctx, p.ServiceAccountToken)
		return volumeFiles{p.ServiceAccountToken.Path: token}, err
	case p.ConfigMap != nil:
		return s.configMapFiles(ctx, p.ConfigMap.LocalObjectReference, p.ConfigMap.Items, p.ConfigMap.Optional)
	case p.Secret != nil:
		return s.secretFiles(ctx, p.Secret.LocalObjectReference, p.Secret.Items, p.Secret.Optional)
	case p.DownwardAPI != nil:
		return s.downwardAPIFiles(p.DownwardAPI.Items)
	}
	return nil, errors.New("this kind of projected volume is not supported by the pod runner")
}

func (s *volumeSource) configMapFiles(
	ctx context.Context, ref corev1.LocalObjectReference, items []corev1.KeyToPath, optional *bool,
) (volumeFiles, error) {
	all := volumeFiles{}
	object, err := s.client.CoreV1().ConfigMaps(s.podInfo.pod.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	if err != nil {
		return all, ignoreMissingIfOptional(err, optional)
	}
	for key, value := range object.Data {
		all[key] = []byte(value)
	}
	for key, value := range object.BinaryData {
		all[key] = value
	}
	return selectVolumeFilesByKey(all, items, "ConfigMap "+ref.Name, optional)
}

func (s *volumeSource) secretFiles(
	ctx context.Context, ref corev1.LocalObjectReference, items []corev1.KeyToPath, optional *bool,
) (volumeFiles, error) {
	object, err := s.client.CoreV1().Secrets(s.podInfo.pod.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	if err != nil {
		return volumeFiles{}, ignoreMissingIfOptional(err, optional)
	}
	return selectVolumeFilesByKey(object.Data, items, "Secret "+ref.Name, optional)
}

func ignoreMissingIfOptional(err error, optional *bool) error {
	if optional != nil && *optional && apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// selectVolumeFilesByKey returns the keys listed in items under their listed
// paths, or all keys if items is empty.
func selectVolumeFilesByKey(
	all volumeFiles, items []corev1.KeyToPath, objectName string, optional *bool,
) (volumeFiles, error) {
	if len(items) == 0 {
		return all, nil
	}
	picked := volumeFiles{}
	for _, item := range items {
		data, ok := all[item.Key]
		if !ok && (optional == nil || !*optional) {
			return nil, fmt.Errorf("%s has no key %q", objectName, item.Key)
		}
		picked[item.Path] = data
	}
	return picked, nil
}

func (s *volumeSource) downwardAPIFiles(items []corev1.DownwardAPIVolumeFile) (volumeFiles, error) {
	all := volumeFiles{}
	for _, item := range items {
		if item.FieldRef == nil {
			return nil, fmt.Errorf("downward API file %q: resourceFieldRef is not supported by the pod runner", item.Path)
		}
		value, err := s.podInfo.resolveFieldRef(item.FieldRef.FieldPath)
		if err != nil {
			return nil, err
		}
		all[item.Path] = []byte(value)
	}
	return all, nil
}

// serviceAccountToken returns a service account token that is bound to the pod,
// requesting one per audience. A kubelet would renew it at 80% of its lifetime,
// but the 12 hours that a waypoint requests are longer than any test.
func (s *volumeSource) serviceAccountToken(
	ctx context.Context, p *corev1.ServiceAccountTokenProjection,
) ([]byte, error) {
	if t, ok := s.tokenByAudience[p.Audience]; ok {
		return t, nil
	}
	request := &authnv1.TokenRequest{Spec: authnv1.TokenRequestSpec{
		ExpirationSeconds: p.ExpirationSeconds,
		BoundObjectRef: &authnv1.BoundObjectReference{
			Kind:       "Pod",
			APIVersion: "v1",
			Name:       s.podInfo.pod.Name,
			UID:        s.podInfo.pod.UID,
		},
	}}
	if p.Audience != "" {
		request.Spec.Audiences = []string{p.Audience}
	}
	resp, err := s.client.CoreV1().ServiceAccounts(s.podInfo.pod.Namespace).
		CreateToken(ctx, s.podInfo.pod.Spec.ServiceAccountName, request, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("token for audience %q: %w", p.Audience, err)
	}
	s.tokenByAudience[p.Audience] = []byte(resp.Status.Token)
	return s.tokenByAudience[p.Audience], nil
}

// volumeDataSymlink is the name of the symlink through which all files of a
// volume are linked, so that a single rename updates all of them.
const volumeDataSymlink = "..data"

// writeVolumeAtomically replaces the contents of the volume at dir with files.
// It uses the kubelet's layout (name -> ..data/name, ..data -> ..N), because
// programs that watch such files must handle that layout. It does nothing if
// the files are unchanged.
func writeVolumeAtomically(dir string, files volumeFiles, generation int) error {
	if isVolumeCurrent(dir, files) {
		return nil
	}
	version := ".." + strconv.Itoa(generation)
	for path, data := range files {
		name := filepath.Join(dir, version, path)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(name, data, 0o644); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(filepath.Join(dir, version), 0o755); err != nil {
		return err
	}
	old, _ := os.Readlink(filepath.Join(dir, volumeDataSymlink)) // empty on the first write
	next := filepath.Join(dir, volumeDataSymlink+"_tmp")
	if err := os.Symlink(version, next); err != nil {
		return err
	}
	if err := os.Rename(next, filepath.Join(dir, volumeDataSymlink)); err != nil {
		return err
	}
	for path := range files {
		link := filepath.Join(dir, path)
		target, err := filepath.Rel(filepath.Dir(link), filepath.Join(dir, volumeDataSymlink, path))
		if err != nil {
			return err
		}
		if err := os.MkdirAll(filepath.Dir(link), 0o755); err != nil {
			return err
		}
		if err := os.Symlink(target, link); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	if old != "" {
		return os.RemoveAll(filepath.Join(dir, old))
	}
	return nil
}

// isVolumeCurrent reports whether the volume directory dir already holds every
// given file with the given contents. It does not detect extra files in dir,
// because no supported volume source removes files.
func isVolumeCurrent(dir string, files volumeFiles) bool {
	for path, data := range files {
		held, err := os.ReadFile(filepath.Join(dir, volumeDataSymlink, path))
		if err != nil || !bytes.Equal(held, data) {
			return false
		}
	}
	return true
}
