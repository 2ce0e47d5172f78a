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
# For `distill.rewordings`.
questions:
  template: "Reword: {prompt}"
  examples:
    - prompt: who wrote middlemarch?
      rewrite: Who is the author of Middlemarch?
    - prompt: When does the night ferry leave?
      rewrite: What is the night ferry's departure time?
    - prompt: what wood is the desk made of
      rewrite: The desk is made from which wood?
    - prompt: What is the height of the north tower?
      rewrite: How tall is the north tower?
    - prompt: Where was the company founded?
      rewrite: In which place did the company start?

# After English examples, a small model translates a question instead of rewording it.
foreign_questions:
  template: "Ask this question in other words, in {language}: {prompt}"
  examples:
    - language: French
      prompt: Combien coûte un billet pour le musée ?
      rewrite: Quel est le prix d'un billet pour le musée ?
    - language: Italian
      prompt: Posso pagare con la carta?
      rewrite: È possibile pagare con la carta?
    - language: Spanish
      prompt: ¿Cuándo sale el último tren?
      rewrite: ¿A qué hora es la salida del último tren?
    - language: German
      prompt: Wer leitet das Labor?
      rewrite: Wer ist für das Labor verantwortlich?
