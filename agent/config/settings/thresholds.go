package settings

// ThresholdsVariable is the environment variable through which a test scenario passes config.Thresholds to a real
// agent, as JSON. Thresholds are not user settings, so an agent reads the variable only if it runs with --faults.
const ThresholdsVariable = "TOWTANK_THRESHOLDS"
