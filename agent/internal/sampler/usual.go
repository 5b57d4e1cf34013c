package sampler

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

// usualFile has what each resource usually measures. It takes hours to learn and is
// worth no more than that: damaged, it is learned anew.
const usualFile = "usual.json"

// keepUsualEvery bounds what a power cut costs.
const keepUsualEvery = 10 * time.Minute

func (s *Sampler) loadUsual() {
	data, err := os.ReadFile(s.cfg.Dir.Path(usualFile))
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = s.cfg.Unusual.Load(data, time.Now())
	}
	if err != nil {
		s.cfg.Log.Warn("cannot read the metric baselines; they will be learned again", "reason", s.cfg.Dir.Path(usualFile), "err", err)
	}
}

func (s *Sampler) keepUsual() {
	data, err := s.cfg.Unusual.Save()
	if err == nil {
		err = durable.WriteFile(s.cfg.Dir.Path(usualFile), durable.Seal(data), 0o600)
	}
	if err != nil {
		s.cfg.Log.Warn("cannot save the metric baselines; they will be learned again after a restart", "err", err)
	}
}
