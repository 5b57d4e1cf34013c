package sampler

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

// baselinesFile holds the baseline of each resource's metrics. A corrupt file is not fatal:
// the baselines are learned again, which takes hours.
const baselinesFile = "usual.json"

// saveBaselinesEvery bounds the data that is lost in a power failure.
const saveBaselinesEvery = 10 * time.Minute

func (s *Sampler) loadBaselines() {
	data, err := os.ReadFile(s.cfg.Dir.Path(baselinesFile))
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
		s.cfg.Log.Warn("cannot read the metric baselines; they will be learned again", "reason", s.cfg.Dir.Path(baselinesFile), "err", err)
	}
}

func (s *Sampler) saveBaselines() {
	data, err := s.cfg.Unusual.Save()
	if err == nil {
		err = durable.WriteFile(s.cfg.Dir.Path(baselinesFile), durable.Seal(data), 0o600)
	}
	if err != nil {
		s.cfg.Log.Warn("cannot save the metric baselines; they will be learned again after a restart", "err", err)
	}
}
