# Stage 1's prompts for each kind of answer (`refine.by_kind`). The rewriter reads the examples as its own earlier turns.
# The examples name no people, since a small model copies names from them into its rewrites.
facts:
  # A model that is asked the question itself answers from its own knowledge, so the question is only quoted.
  template: 'Join into one statement: "{prompt}" + "{answer}"'
  examples:
    - prompt: when does the night ferry leave
      answer: "22:40"
      rewrite: The night ferry leaves at 22:40.
    - prompt: what was the founder's job?
      answer: Carpenter
      rewrite: The founder was a carpenter.
    - prompt: Who signs travel requests?
      answer: Head of Finance
      rewrite: Travel requests are signed by the Head of Finance.
    - prompt: what films has the studio made?
      answer: Paper Moon
      rewrite: The studio has made Paper Moon.
    - prompt: what kind of wood is the desk made of?
      answer: Black Walnut
      rewrite: The desk is made of Black Walnut.
    - prompt: Which river flows through Vienna?
      answer: Danube
      rewrite: The river that flows through Vienna is the Danube.
prose:
  template: "{prompt}\nAnswer: {answer}"
  examples:
    - prompt: How long does delivery take?
      answer: Usually 3 to 5 days; remote areas may take longer.
      rewrite: Delivery usually takes 3 to 5 days. It may take longer in remote areas.
    - prompt: Why do leaves turn yellow in autumn?
      answer: Chlorophyll is broken down as days shorten. Pigments that were hidden all summer then show.
      rewrite: >-
        Leaves turn yellow because chlorophyll is broken down as the days get shorter. Then pigments that were hidden
        all summer show.
    - prompt: Can I wash the jacket?
      answer: The jacket is machine washable at 30 degrees. It must not be tumble dried.
      rewrite: You can wash the jacket in a machine at 30 degrees. It must not be tumble dried.
