package snmp

import (
	"math"
	"slices"
)

// Objects that describe a device's health. A device has only some of them.
const (
	sysUpTime = ".1.3.6.1.2.1.1.3"

	// HOST-RESOURCES-MIB (RFC 2790)
	hrProcessorLoad = ".1.3.6.1.2.1.25.3.3.1.2"
	hrStorageType   = ".1.3.6.1.2.1.25.2.3.1.2"
	hrStorageDescr  = ".1.3.6.1.2.1.25.2.3.1.3"
	hrStorageUnits  = ".1.3.6.1.2.1.25.2.3.1.4"
	hrStorageSize   = ".1.3.6.1.2.1.25.2.3.1.5"
	hrStorageUsed   = ".1.3.6.1.2.1.25.2.3.1.6"
	hrStorageRAM    = ".1.3.6.1.2.1.25.2.1.2" // a value of hrStorageType

	// ENTITY-SENSOR-MIB (RFC 3433)
	entSensorType      = ".1.3.6.1.2.1.99.1.1.1.1"
	entSensorScale     = ".1.3.6.1.2.1.99.1.1.1.2"
	entSensorPrecision = ".1.3.6.1.2.1.99.1.1.1.3"
	entSensorValue     = ".1.3.6.1.2.1.99.1.1.1.4"
	entSensorStatus    = ".1.3.6.1.2.1.99.1.1.1.5"

	// LM-SENSORS-MIB, in thousandths of a degree
	lmTemperature = ".1.3.6.1.4.1.2021.13.16.2.1.3"

	// CISCO-PROCESS-MIB, CISCO-MEMORY-POOL-MIB and CISCO-ENVMON-MIB
	ciscoCPU         = ".1.3.6.1.4.1.9.9.109.1.1.1.1.7"
	ciscoMemoryUsed  = ".1.3.6.1.4.1.9.9.48.1.1.1.5"
	ciscoMemoryFree  = ".1.3.6.1.4.1.9.9.48.1.1.1.6"
	ciscoTemperature = ".1.3.6.1.4.1.9.9.13.1.3.1.3"
)

// Values in ENTITY-SENSOR-MIB.
const (
	typeCelsius          = 8
	typeRPM              = 10
	scaleUnits           = 9 // each step is a factor of 1000
	sensorOK             = 1
	sensorNonoperational = 3
)

var healthColumns = []string{
	hrProcessorLoad, hrStorageType, hrStorageDescr, hrStorageUnits, hrStorageSize, hrStorageUsed,
	entSensorType, entSensorScale, entSensorPrecision, entSensorValue, entSensorStatus,
	lmTemperature, ciscoCPU, ciscoMemoryUsed, ciscoMemoryFree, ciscoTemperature,
}

// cpu returns the mean load of the processors, from 0 to 1.
func (t table) cpu() (load float64, found bool) {
	if percent, found := t.highest(ciscoCPU); found {
		return percent / 100, true
	}
	for row := range t[hrProcessorLoad] {
		load, found = load+t.number(hrProcessorLoad, row)/100/float64(len(t[hrProcessorLoad])), true
	}
	return load, found
}

// memory returns the main memory in bytes. The size is 0 if it is unknown.
func (t table) memory() (used, size float64) {
	const processorPool = "1"
	if pool := t.number(ciscoMemoryUsed, processorPool); pool > 0 && t[ciscoMemoryFree][processorPool] != nil {
		return pool, pool + t.number(ciscoMemoryFree, processorPool)
	}
	// Linux counts its caches as used. Only the available memory, which Net-SNMP reports since
	// version 5.9, reliably includes the kernel's own.
	reclaimable, available := 0.0, 0.0
	for row := range t[hrStorageType] {
		unit := t.number(hrStorageUnits, row)
		u, s := unit*t.number(hrStorageUsed, row), unit*t.number(hrStorageSize, row)
		switch {
		case t[hrStorageUsed][row] == nil:
		case t.text(hrStorageDescr, row) == "Available memory":
			available = s
		case slices.Contains([]string{"Memory buffers", "Cached memory", "RAM (Buffers)", "RAM (Cache)"}, t.text(hrStorageDescr, row)):
			reclaimable += u
		case t.text(hrStorageType, row) == hrStorageRAM && (s > size || s == size && u > used):
			used, size = u, s
		}
	}
	if available > 0 && available <= size {
		return size - available, size
	}
	return max(0, used-reclaimable), size
}

// sensors returns the highest temperature in degrees Celsius, or 0 if there is none, and
// the number of broken sensors and stopped fans.
func (t table) sensors() (hottest, faults float64) {
	note := func(celsius float64) {
		if celsius < 125 { // a disconnected sensor reads 127 or more
			hottest = max(hottest, celsius)
		}
	}
	for row := range t[lmTemperature] {
		note(t.number(lmTemperature, row) / 1000)
	}
	for row := range t[ciscoTemperature] {
		note(t.number(ciscoTemperature, row))
	}
	for row := range t[entSensorValue] {
		value := t.number(entSensorValue, row) * math.Pow(10, 3*(t.number(entSensorScale, row)-scaleUnits)-max(0, t.number(entSensorPrecision, row)))
		switch kind, status := t.number(entSensorType, row), t.number(entSensorStatus, row); {
		case status == sensorNonoperational, status == sensorOK && kind == typeRPM && value == 0:
			faults++
		case status == sensorOK && kind == typeCelsius:
			note(value)
		}
	}
	return hottest, faults
}
