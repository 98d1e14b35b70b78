##@ Run the Ginkgo suites

.PHONY: suites

BACKEND ?= $(or $(TOWTANK_BACKEND),sim)

# The default of SEED is fresh, but the suites are repeatable.
SUITES_SEED = $(if $(filter file undefined,$(origin SEED)),1,$(SEED))

# Real nodes wait for most of the time, so more specs run at once than there are processors.
SUITES_JOBS = $(or $(JOBS),$$(($(if $(filter netns,$(BACKEND)),3,1) * $$(getconf _NPROCESSORS_ONLN))))

SUITE_PACKAGES = $(addprefix ./scenarios/suites/,podchurn egress services)
SUITES_TAGS = $(if $(filter sim,$(BACKEND)),,towtank_real)
SUITES_ENV = TOWTANK_BACKEND=$(BACKEND) TOWTANK_PROGRAMS="$(CURDIR)/bin"

# make suites BACKEND=netns LABELS=core FOCUS=Replay SEED=7 JUNIT=bin/suites.xml JOBS=4
suites: $(if $(filter netns kernel,$(BACKEND)),build) $(if $(filter kernel,$(BACKEND)),kernel-tools)
suites: ## Run the suites on BACKEND: sim, ovsdummy, netns (root) or kernel
ifneq ($(FOCUS)$(LABELS),)
	@for p in $(SUITE_PACKAGES); do TOWTANK_BACKEND=sim $(GO) test -count=1 $$p -ginkgo.dry-run -ginkgo.fail-on-empty \
		-ginkgo.label-filter '$(LABELS)' -ginkgo.focus '$(FOCUS)' >/dev/null && exit; done; \
		echo "suites: FOCUS and LABELS select no spec"; exit 1
endif
ifeq ($(BACKEND),kernel)
	$(if $(JUNIT),$(error JUNIT does not work with BACKEND=kernel, because a guest cannot write files here))
	$(GO) build -o bin/ ./e2e/guest/exec
	$(SUITES_ENV) $(GO) test -tags towtank_real -count=1 -v -p $(or $(JOBS),1) -timeout 6h \
		-exec "'$(CURDIR)/bin/exec' -openvswitch $(OPENVSWITCH) $(KERNEL)" $(SUITE_PACKAGES) -ginkgo.v -ginkgo.no-color \
		-ginkgo.timeout 6h -ginkgo.seed $(SUITES_SEED) -ginkgo.label-filter '$(LABELS)' -ginkgo.focus '$(FOCUS)'
else
	$(SUITES_ENV) $(GO) tool ginkgo run -r -v --no-color --keep-going --silence-skips --procs $(SUITES_JOBS) \
		--tags '$(SUITES_TAGS)' --seed $(SUITES_SEED) --label-filter '$(LABELS)' --focus '$(FOCUS)' \
		$(if $(JUNIT),--output-dir $(abspath $(dir $(JUNIT))) --junit-report $(notdir $(JUNIT))) ./scenarios/suites
endif
